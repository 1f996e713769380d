package load

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// The numbers of the rules are those of DESIGN.md.

var allTime = window.Span{From: window.MinTime, To: window.MaxTime}

// plan holds the fate of each row of a file, and the changes to the ledger.
type plan struct {
	*loader
	file *loadFile

	// isContended is true if a claim has failed. The files of many nodes may compete for one reading, which is then left.
	isContended bool

	serial          int64
	clockMs         int64
	nameHasValues   bool
	hasRecentDelete bool // the name had one within a week, and after the first row
	source          source
	reading, unit   *dmtv1.LoadRecord

	// own has the earlier loads of the file, which have dealt with known rows. It is nil for a new file.
	own         *dmtv1.LoadedFile
	known       int
	isOlderCopy bool // own is a longer version of the file
	cutLine     int  // that of the last row of own, if it was incomplete

	deletes      *deleteIndex
	deletesAfter int64
	corrections

	labels   fileLabels
	fileSpan window.Span
	nodes    []nodePlan // for each of the file's nodes

	start         int // the number of rows that were loaded, and need no look
	send          rowSet
	firstLine     int // of the rows to send
	values        [fateCount]uint64
	segments      []segmentTally // for each of own's
	coveredBy     string         // another file of the command that covers rows
	coverHasHoles bool           // a load that covers rows had invalid or rejected ones
	isReplaced    bool           // another load covers deleted rows
	unitWarning   string
	leavesOut     bool // a new row is neither sent nor stored

	// The changes to the ledger. There are none if loaded is nil.
	loaded  *dmtv1.LoadedFile
	records []*dmtv1.LoadRecord
}

// readPlan begins a plan with the records of a file.
func (l *loader) readPlan(ctx context.Context, f *loadFile) (*plan, error) {
	res, err := l.read(ctx, &dmtv1.ReadLoadsRequest{Name: f.nodes[0].name, RecordIds: []uint64{f.sourceID(), f.readingID(), unitRecordID}})
	if err != nil {
		return nil, err
	}

	p := &plan{loader: l, file: f, serial: res.GetSerial(), clockMs: res.GetClockMs(), nameHasValues: res.GetNameHasValues(), fileSpan: f.span}
	p.hasRecentDelete = res.GetDeletedMs() > max(1000*f.earliestTime, p.clockMs-storage.SeenHorizon.Milliseconds())
	p.reading, p.unit = res.GetRecords()[1], res.GetRecords()[2]
	if p.source, err = decodeSource(res.GetRecords()[0]); err != nil {
		return nil, err
	}

	if len(f.nodeIndexes) > 1 {
		if _, p.serial, err = l.fetchDeletes(ctx, f, allTime, math.MaxInt64, 0); err != nil {
			return nil, err
		}
	}
	p.deletes, p.deletesAfter = new(deleteIndex), p.serial
	return p, p.findOwn(ctx)
}

// needDeletes makes p.deletes have the deletes with a higher serial.
func (p *plan) needDeletes(ctx context.Context, after int64) (err error) {
	if after >= p.deletesAfter {
		return nil
	}

	// A corrected row may have had another time.
	span := window.Span{From: p.file.earliestTime, To: p.file.latestTime + 1}
	if len(p.source.GetCorrected()) > 0 {
		span = allTime
	}
	p.deletesAfter = after
	p.deletes, _, err = p.fetchDeletes(ctx, p.file, span, after, p.serial)
	return err
}

// survey finds the rows that may have to be sent, and reads the covers of their time.
func (p *plan) survey(ctx context.Context) error {
	f, after := p.file, p.serial
	for _, loaded := range p.source.GetFiles() {
		if loaded == p.own || f.RecordedSource() != "" {
			for _, s := range loaded.GetSegments() {
				after = min(after, s.GetSerial())
			}
		}
	}
	for _, c := range p.source.GetCorrected() {
		after = min(after, c.GetSerial())
	}
	if f.isRefused() {
		after = min(after, f.refusedSerial())
	}
	if err := p.needDeletes(ctx, after); err != nil {
		return err
	}

	p.indexCorrections()
	if p.deletes.isEmpty() && !mayLackRows(p.own) && len(p.source.GetCorrected()) == 0 {
		p.start = p.known
	}
	p.nodes = make([]nodePlan, len(f.nodes))

	if p.isAllNew() {
		for i, rows := range f.rowsByNode {
			p.nodes[i].candidates = rows.Span
		}
		return p.readCovers(ctx)
	}

	err := f.rows.each(ctx, p.start, f.rowCount, func(r *row) error {
		if earlier := p.earlierFate(r); (earlier == isNew || earlier == isDeleted) && p.isCoverable(r) {
			n := &p.nodes[r.node]
			n.candidates = spanset.Enclosing(n.candidates, r.span())
		}
		return nil
	})
	if err != nil {
		return err
	}
	return p.readCovers(ctx)
}

// isAllNew reports whether only covers can keep a row from being sent. The results of the scan then spare two passes.
func (p *plan) isAllNew() bool {
	return p.own == nil && len(p.source.GetCorrected()) == 0 && p.file.RecordedSource() == "" && !p.file.isRefused()
}

func (p *plan) meetsCovers() bool {
	return slices.ContainsFunc(p.nodes, func(n nodePlan) bool { return len(n.covers) > 0 })
}

// checkUnchanged returns errChanged if the covers may be those of another command that has just begun with the same file.
func (p *plan) checkUnchanged(ctx context.Context) error {
	if !p.meetsCovers() {
		return nil
	}

	s, err := p.readSource(ctx, p.file.nodes[0].name, p.file.sourceID())
	if err == nil && s.record.GetVersion() != p.source.record.GetVersion() {
		return errChanged
	}
	return err
}

// makePlan plans the load of a file, and changes nothing.
func (p *plan) makePlan(ctx context.Context) error {
	f := p.file
	if f.mixed != nil && p.known == 0 {
		return f.mixed
	}

	if f.isRefused() && p.own == nil && len(p.source.GetFiles()) > 0 && !p.args.allowOverlap {
		return cli.Failuref("another version of these refused values has been loaded, so nothing new was ingested. If it had none of these lines, add --allow-overlap")
	}
	if err := cmp.Or(p.checkReading(ctx), p.checkUnit()); err != nil {
		return err
	}
	if err := p.decideAll(ctx); err != nil {
		return err
	}

	// A file that only repeats others needs no record, which would keep --allow-overlap from storing it.
	isUnchanged := p.own == nil || p.own.GetClaim() != nil || p.leavesOut || p.known == f.rowCount && !p.args.loadAgain
	if p.send.end == 0 && isUnchanged {
		return nil
	}

	p.loaded = p.describeLoadedFile()
	if p.send.end > 0 {
		p.loaded.Claim = p.newClaim()
	}
	if p.known == 0 && !f.HasSketches() && f.RecordedSource() == "" && !p.isContended {
		p.records = append(p.records, p.newReading())
	}
	return nil
}

// planFile finishes the interrupted load of a file, and plans the next.
func (l *loader) planFile(ctx context.Context, f *loadFile, isContended bool) (p *plan, err error) {
	err = untilUnchanged(func(bool) error {
		if p, err = l.readPlan(ctx, f); err != nil {
			return err
		}
		if claim := p.own.GetClaim(); claim != nil && (!p.isOlderCopy || endsBy(claim, f.rowCount)) {
			return cmp.Or(l.newSender(f, p.source, p.own).resume(ctx), errChanged)
		}

		p.isContended = isContended
		if err := p.survey(ctx); err != nil {
			return err
		}
		if err := p.checkUnchanged(ctx); err != nil {
			return err
		}
		if err := p.adoptLegacyLoad(ctx); err != nil {
			return err
		}
		return p.makePlan(ctx)
	})
	return p, err
}

// planAll plans each file as if those before it had been loaded. A file without valid rows has no plan.
func (l *loader) planAll(ctx context.Context) ([]*plan, error) {
	l.trial = trial{records: make(map[recordKey]*dmtv1.LoadRecord), covers: make(map[nodeKey][]*dmtv1.Cover), nameByFileID: make(map[uint32]string)}
	defer func() { l.trial = trial{} }()

	plans := make([]*plan, len(l.files))
	for i, f := range l.files {
		if f.rowCount == 0 {
			continue
		}

		p, err := l.planFile(ctx, f, false)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.name, err)
		}
		if p.loaded != nil && i < len(l.files)-1 {
			p.addToTrial()
		}
		plans[i] = p
	}
	return plans, nil
}
