package load

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// The numbers of the rules are those of DESIGN.md.

const (
	// maxClaimRuns bounds the size of a claim. A load with more cannot be resumed.
	maxClaimRuns = 8192

	// maxEarlierContents is the number of shorter versions of a file that are recognised. Each takes 8 bytes.
	maxEarlierContents = 256
)

var allTime = window.Span{From: window.MinTime, To: window.MaxTime}

// fate is what becomes of a row.
type fate int

const (
	isNew    fate = iota // no earlier load of the file has dealt with it; such a row then gets another fate
	isSent               // it is free
	isInSeam             // it is sent, although its time is shared
	isBeside             // it is sent, although its bucket has other values

	wasLoaded
	isIdentical // to a row at the edge of another load
	isDeleted
	isInDoubt

	isCovered
	isUnfinished // it is covered by a load that may not have stored it
	isInGap      // it is covered, although its bucket has no values
	isInBucket   // it is covered as far as the buckets tell

	fateCount
)

func (f fate) sends() bool { return f == isSent || f == isInSeam || f == isBeside }

// plan says what a load does with each row of a file, and how it changes the ledger.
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
	unitWarning   string
	leavesOut     bool // a new row is neither sent nor stored

	// The changes to the ledger. There are none if loaded is nil.
	loaded  *dmtv1.LoadedFile
	records []*dmtv1.LoadRecord
}

// segmentTally counts rows of a segment.
type segmentTally struct{ deleted, inDoubt int }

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

// findOwn finds the longest loaded file that this one begins with, or else one that begins with it (rule 3).
func (p *plan) findOwn(ctx context.Context) error {
	f := p.file
	contentAt := map[int]contentID{f.rowCount: f.content}

	var ends []int
	for _, loaded := range p.source.GetFiles() {
		end := int(loaded.GetRows())
		if end < f.rowCount {
			ends = append(ends, end)
		}
		if end <= f.rowCount && loaded.GetCutContent() != nil && !bytes.Equal(loaded.GetContent(), f.content[:]) {
			ends = append(ends, end-1)
		}
	}

	slices.Sort(ends)
	hash, hashed := newContentHash(&f.rowNames, f.metric), 0
	for _, end := range ends {
		if err := f.rows.each(ctx, hashed, end, func(r *row) error { hash.add(r); return nil }); err != nil {
			return err
		}
		contentAt[end], hashed = hash.id(), end
	}

	isIncomplete := false
	for _, loaded := range p.source.GetFiles() {
		end := int(loaded.GetRows())
		whole, cut := contentAt[end], contentAt[end-1]
		isWhole := bytes.Equal(loaded.GetContent(), whole[:])
		isCut := end <= f.rowCount && bytes.Equal(loaded.GetCutContent(), cut[:])
		isLonger := slices.Contains(loaded.GetEarlierContents(), shortID(f.content))

		if (isWhole || isCut || isLonger) && loaded.GetRows() > p.own.GetRows() {
			p.own, p.known = loaded, min(f.rowCount, knownRows(loaded))
			p.isOlderCopy = end > f.rowCount
			isIncomplete = isCut && !isWhole
		}
	}

	if !isIncomplete {
		return nil
	}
	return f.rows.each(ctx, int(p.own.GetRows())-1, int(p.own.GetRows()), func(r *row) error { p.cutLine = r.line; return nil })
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

// checkUnchanged returns errChanged if the covers may be those of another command that has just begun with the same file.
func (p *plan) checkUnchanged(ctx context.Context) error {
	if !slices.ContainsFunc(p.nodes, func(n nodePlan) bool { return len(n.covers) > 0 }) {
		return nil
	}

	s, err := p.readSource(ctx, p.file.nodes[0].name, p.file.sourceID())
	if err == nil && s.record.GetVersion() != p.source.record.GetVersion() {
		return errChanged
	}
	return err
}

// isCoverable reports whether covers concern a row. One bad timestamp must not cover the time of all other files.
func (p *plan) isCoverable(r *row) bool {
	return p.admitted.Contains(r.unix) && !p.file.isRefused()
}

func segmentOf(loaded *dmtv1.LoadedFile, r *row) int {
	i, _ := slices.BinarySearchFunc(loaded.GetSegments(), uint64(r.number), func(s *dmtv1.Segment, n uint64) int { return cmp.Compare(s.GetEnd(), n) })
	return i
}

// earlierFate returns what the earlier loads of the file have made of a row, or isNew.
func (p *plan) earlierFate(r *row) fate {
	if corrected, ok := p.fateOfCorrected(r); ok {
		return corrected
	}
	if r.number > p.known {
		return isNew
	}

	s := p.own.GetSegments()[segmentOf(p.own, r)]
	switch {
	case p.deletes.newest(r) > s.GetSerial():
		return isDeleted
	case p.own.GetClaim() != nil && r.number > int(p.own.GetClaim().GetStart()):
		return isInDoubt // only the longer file can finish that load
	case !s.GetIsInDoubt():
		return wasLoaded
	case !p.nameHasValues && s.GetRefused() == 0:
		return isDeleted // no delete could end the doubt
	}
	return isInDoubt
}

// decide returns the fate of a row, given the earlier one.
func (p *plan) decide(r *row, earlier fate) fate {
	args, isRefused := p.args, p.file.isRefused()
	loadsDeleted := args.loadAgain && !isRefused && p.own.GetClaim() == nil

	switch {
	case earlier == wasLoaded || earlier == isInDoubt:
		return earlier
	case isRefused && (earlier == isDeleted || p.deletes.newest(r) > p.file.refusedSerial() && !args.allowOverlap):
		return isDeleted // rule 13
	}

	covered := earlier
	if earlier != isCovered {
		covered = p.findCover(r)
	}

	switch {
	case earlier == isDeleted && !loadsDeleted:
		// Another file may have restored the row.
		if covered == isIdentical || covered == isCovered && args.onlyNew {
			return covered
		}
		return isDeleted
	case covered == isDeleted && args.onlyNew && !loadsDeleted:
		return isDeleted
	case covered == isDeleted || args.allowOverlap:
		return isSent
	}
	return covered
}

// decideAll decides the fate of each row, and returns an error if the file is refused.
func (p *plan) decideAll(ctx context.Context) error {
	if err := p.matchEdges(ctx); err != nil {
		return err
	}

	p.segments = make([]segmentTally, len(p.own.GetSegments()))
	p.values[wasLoaded] = p.file.valueCount
	err := p.file.rows.each(ctx, p.start, p.file.rowCount, func(r *row) error {
		earlier := p.earlierFate(r)
		final := p.decide(r, earlier)
		p.values[wasLoaded] -= r.count
		p.values[final] += r.count
		p.nodes[r.node].add(r, final, p.isCoverable(r))

		switch {
		case r.number > p.known:
			if earlier == isNew && (final == isDeleted || final == isUnfinished) && p.isCoverable(r) {
				p.leavesOut = true
			}
			if earlier == isNew && final == isDeleted {
				p.nodes[r.node].leftOut = append(p.nodes[r.node].leftOut, r.unix)
			}
		case earlier == isDeleted:
			p.segments[segmentOf(p.own, r)].deleted++
		case earlier == isInDoubt:
			p.segments[segmentOf(p.own, r)].inDoubt++
		}

		if final.sends() {
			p.send.add(r.number)
			p.firstLine = cmp.Or(p.firstLine, r.line)
			p.addCorrected(r)
		}
		return nil
	})
	return cmp.Or(err, p.refuseCovered())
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
	if p.known == 0 && !f.HasSketches() && !p.isContended {
		p.records = append(p.records, p.newReading())
	}
	return nil
}

func newFileID() uint32 { return 1 + rand.Uint32N(math.MaxUint32) }

// describeLoadedFile returns the record of the file once all of it has been dealt with.
func (p *plan) describeLoadedFile() *dmtv1.LoadedFile {
	f := p.file
	loaded := &dmtv1.LoadedFile{Id: newFileID(), HasOriginalLines: p.listsCorrected}
	if p.own != nil {
		loaded = proto.CloneOf(p.own)
		loaded.HasOriginalLines = loaded.GetHasOriginalLines() && p.listsCorrected
	}
	loaded.Segments = p.newSegments()
	if p.isOlderCopy {
		return loaded
	}

	if p.own != nil && int(p.own.GetRows()) < f.rowCount {
		earlier := append(loaded.EarlierContents, shortID(contentID(p.own.GetContent())))
		loaded.EarlierContents = earlier[max(0, len(earlier)-maxEarlierContents):]
	}
	loaded.Rows = uint64(f.rowCount)
	loaded.Content, loaded.CutContent = f.content[:], f.cutContent

	// The ledger does not know which corrections an earlier release has loaded.
	if f.RecordedSource() == "" {
		isAdopted := func(line uint32) bool { return line > 0 && uint64(line) <= loaded.GetAdoptedLine() }
		loaded.InvalidLines = slices.DeleteFunc(slices.Clone(f.invalidLines), isAdopted)
	}
	return loaded
}

// newSegments gives the present serial to each segment whose deleted rows are all dealt with.
func (p *plan) newSegments() (segments []*dmtv1.Segment) {
	add := func(s *dmtv1.Segment) {
		if n := len(segments); n > 0 && segments[n-1].GetSerial() == s.GetSerial() && segments[n-1].GetIsInDoubt() == s.GetIsInDoubt() {
			s.Refused += segments[n-1].GetRefused()
			segments = segments[:n-1]
		}
		segments = append(segments, s)
	}

	start := 0
	for i, old := range p.own.GetSegments() {
		s, end := proto.CloneOf(old), min(p.known, int(old.GetEnd()))
		if start < end && (p.segments[i].deleted == 0 || p.args.loadAgain && !p.file.isRefused()) {
			renewed := &dmtv1.Segment{End: uint64(end), Serial: p.serial, IsInDoubt: p.segments[i].inDoubt > 0}
			if p.segments[i].deleted < end-start {
				renewed.Refused, s.Refused = s.GetRefused(), 0
			}
			add(renewed)
			start = end
		}
		if start < int(s.GetEnd()) {
			add(s)
		}
		start = int(s.GetEnd())
	}

	// The new rows stay apart, so that a doubt about them concerns no others.
	if p.known < p.file.rowCount {
		segments = append(segments, &dmtv1.Segment{End: uint64(p.file.rowCount), Serial: p.serial})
	}
	return segments
}

func (p *plan) newClaim() *dmtv1.Claim {
	runs := p.send.runs()
	producer := deriveID(fmt.Sprint("claim ", p.serial, p.send.start, runs), p.file.content)
	claim := &dmtv1.Claim{
		Producer: producer[:], ClockMs: p.clockMs, Serial: p.serial, ChunkValues: clienthook.LoadChunkValues,
		Start: uint64(p.send.start), ForgetsFile: p.leavesOut,
	}
	if len(runs) <= maxClaimRuns {
		claim.Runs = runs
	}
	return claim
}

// refusedBefore returns the number of the file's values that the cluster has rejected in earlier loads.
func (p *plan) refusedBefore() (values uint64) {
	start := 0
	for i, s := range p.own.GetSegments() {
		if start < p.known && !s.GetIsInDoubt() && p.segments[i].deleted < int(s.GetEnd())-start {
			values += s.GetRefused()
		}
		start = int(s.GetEnd())
	}
	return values
}

// endsBy reports whether all rows of a claim are known to be among the first ones.
func endsBy(claim *dmtv1.Claim, rowCount int) bool {
	end := claim.GetStart()
	for _, length := range claim.GetRuns() {
		end += length
	}
	return end > claim.GetStart() && end <= uint64(rowCount)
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
	l.trial = trial{make(map[recordKey]*dmtv1.LoadRecord), make(map[nodeKey][]*dmtv1.Cover), make(map[uint32]string)}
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
