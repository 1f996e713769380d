package receiver

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/server/admission"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/replay"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// importWorkTime is how long the leader may work on a slice. An abandoned attempt wastes its work and loses its
// counts, but a longer time leaves a stuck leader later.
const importWorkTime = 40 * time.Second

// Importer serves "dmt import"; see internal/telemetry/replay/DESIGN.md. It is safe for concurrent use.
type Importer struct {
	receiver *Receiver
	options  remotewrite.Options
	past     *storage.DB

	// mu is held from reading the seams until the fate of the last proposal is known. No request waits for it.
	mu    sync.Mutex
	pacer importPacer
}

// NewImporter returns an Importer that decodes like remote write. loadAt calls Load on another member.
func (rc *Receiver) NewImporter(o remotewrite.Options, loadAt func(ctx context.Context, address string) (*dmtv1.ImportLoadResponse, error)) *Importer {
	im := &Importer{receiver: rc, options: o.WithDefaults(), past: rc.Node.Store()}
	im.pacer = importPacer{members: rc.Node.Members, ownLoad: im.Load, loadAt: loadAt}
	return im
}

// Load tells whether this member keeps up with an import. An import waits once the head is full, which
// leaves live writes a further storage.Options.HeadLimit bytes.
func (im *Importer) Load() *dmtv1.ImportLoadResponse {
	store := im.receiver.Node.Store()
	index, _ := store.Applied()
	head, limit := store.HeadBytes()
	isBehind := im.past.IsArchivingBehind()
	return &dmtv1.ImportLoadResponse{AppliedIndex: index, Busy: head > limit || isBehind}
}

// Import stores a slice of past scrapes.
func (im *Importer) Import(ctx context.Context, req *dmtv1.ImportRequest) (*dmtv1.ImportResponse, error) {
	if err := im.receiver.core.CheckNotSplit(); err != nil {
		return nil, err
	}
	if c := auth.CallerOf(ctx); c.Scoped {
		req.Token = c.Name
	}

	return forward.AtLeader(ctx, im.receiver.Forwarder.WithWorkTime(importWorkTime), req, im.importAtLeader, dmtv1connect.TrackerClient.Import)
}

// catchUp waits until this leader has applied all acknowledged writes, and returns its term. It fails while
// the cluster accepts no writes in its format, so that plans and dry runs also wait for the upgrade.
func (im *Importer) catchUp(ctx context.Context) (term uint64, _ error) {
	node := im.receiver.Node
	read, err := node.ReadIndex(ctx)
	if err == nil {
		err = node.Store().WaitApplied(ctx, read.Index)
	}
	if err == nil {
		err = node.CheckUpgraded()
	}
	return read.Term, err
}

// mayWrite reports whether the named token, if any, permits a series.
func (im *Importer) mayWrite(token string, s replay.SeriesID) bool {
	if token == "" {
		return true
	}
	caller := im.receiver.CallerByName(token)
	return caller != nil && caller.CheckWrite(string(s.Metric), s.Node) == nil
}

func checkImportSpan(span window.Span, base window.Width) error {
	if span.From < 0 || span.From >= span.To || span.To > window.MaxTime || !span.Aligned(base) {
		return api.FieldError(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, "from", ""), "from and to must enclose whole buckets of %v", base)
	}
	return nil
}

func (im *Importer) importAtLeader(ctx context.Context, req *dmtv1.ImportRequest) (*dmtv1.ImportResponse, error) {
	// Waiting is no error, because errors count as rejected requests.
	if !im.mu.TryLock() {
		return &dmtv1.ImportResponse{Busy: "another import is running"}, nil
	}
	defer im.mu.Unlock()

	term, err := im.catchUp(ctx)
	if err != nil {
		return nil, err
	}
	validator, err := im.receiver.core.NewValidator()
	if err != nil {
		return nil, err
	}
	span := window.Span{From: req.GetFrom(), To: req.GetTo()}
	if err := checkImportSpan(span, validator.Tiers.Base()); err != nil {
		return nil, err
	}
	if busy := im.pacer.findBusyMember(ctx); busy != "" {
		return &dmtv1.ImportResponse{Busy: busy}, nil
	}

	decoded, release, err := im.decode(ctx, req.GetWriteRequest())
	if err != nil {
		return nil, err
	}
	defer release()
	outcomes := decoded.Report.Outcomes()
	points := slices.DeleteFunc(decoded.Points, func(p intake.Point) bool {
		isDenied := !im.mayWrite(req.GetToken(), replay.SeriesID{Metric: p.Metric, Node: p.Node})
		if isDenied && !p.End && span.Contains(bucketStartOf(&validator, p)) {
			decoded.Report.Reject(p, errOutOfScope)
		}
		return isDenied
	})

	slice := replay.NewSlice(points, span, validator.Tiers.Base())
	if err := im.findSeams(ctx, slice.Series, validator.OldestStart, req.GetIncludeDeleted()); err != nil {
		return nil, err
	}
	layouts, err := im.applyExamined(ctx, slice.Series, req.GetSeries())
	if err != nil {
		return nil, err
	}
	if err := slice.Replay(ctx, im.receiver.Node.Now(), outcomes); err != nil {
		return nil, err
	}

	w := importWrite{rc: im.receiver, limits: entryLimits{&validator, im.receiver.Limiter.SpareValues()}, outcomes: outcomes, classicLayouts: layouts}
	if err := w.prepare(ctx, slice.Series); err != nil {
		return nil, err
	}
	res := &dmtv1.ImportResponse{Points: w.points, Values: w.values, Outcomes: listImportOutcomes(outcomes)}
	if w.points > 0 {
		res.Span = api.ImportSpanToProto(w.span)
	}
	if req.GetDryRun() {
		res.DiskBytes = estimateDiskBytes(w.series, span, validator.Tiers, im.receiver.Node.Now().Unix())
		return res, nil
	}

	return res, w.commit(ctx, term)
}

// decode returns the points of a request, which are valid until release is called.
func (im *Importer) decode(ctx context.Context, compressed []byte) (_ *remotewrite.Request, release func(), _ error) {
	payload, err := decompressRemoteWrite(compressed)
	if err != nil {
		return nil, nil, err
	}
	defer payload.release()

	memory, err := admission.ReservePoints(ctx, intake.MaxEstimate(len(payload.Body)))
	if err != nil {
		return nil, nil, err
	}
	o := im.options
	o.Buffers = intake.AcquireBuffers()
	release = func() {
		o.Buffers.Release()
		memory.Release()
	}

	// Series of buckets would need the assembler, which waits in wall time.
	decoded, err := remotewrite.DecodeV1(payload.Body, o)
	if err == nil && slices.ContainsFunc(decoded.Classic.Samples, func(s assembly.Sample) bool { return !s.Stale }) {
		err = errors.New("classic histograms must be sent with custom buckets")
	}
	if err != nil {
		release()
		return nil, nil, api.FieldError(connect.CodeInvalidArgument, api.Detail("", "write_request", ""), "%v", err)
	}

	memory.Shrink(intake.SizeOf(decoded.Points))
	return decoded, release, nil
}

func (im *Importer) findSeams(ctx context.Context, series []*replay.Series, oldestStart int64, includesDeleted bool) error {
	seams, err := im.past.SeamsOf(ctx, lists.Map(series, func(s *replay.Series) replay.SeriesID { return s.SeriesID }))
	if err != nil {
		return err
	}

	for i, s := range series {
		s.Seam = seams[i]
		s.KeptFrom = max(oldestStart, im.receiver.Node.Store().KeptFromOf(s.Metric.Name()))
		if includesDeleted {
			s.Seam.Deleted = nil
		}
	}
	return nil
}

// applyExamined gives the series the findings of the command, and returns the edges of their classic forms.
func (im *Importer) applyExamined(ctx context.Context, series []*replay.Series, examined []*dmtv1.ImportSeries) (map[*replay.Series][]*dmtv1.ImportLayout, error) {
	byHash := make(map[uint64]*dmtv1.ImportSeries)
	for _, x := range examined {
		byHash[x.GetHash()] = x
		if slices.ContainsFunc(x.GetLayouts(), hasBadEdges) {
			return nil, api.FieldError(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, "series", ""), "edges must be finite and ascending")
		}
	}

	layouts := make(map[*replay.Series][]*dmtv1.ImportLayout)
	for _, s := range series {
		x := byHash[api.HashSeries(s.Metric, s.Node)]
		s.IsExamined = x != nil
		layouts[s] = x.GetLayouts()
		for _, span := range x.GetTaken() {
			s.Taken = spanset.Add(s.Taken, api.ImportSpanFromProto(span))
		}

		// The first rows after a hole may have had its values, which must not return once they are deleted.
		for i, run := range s.Seam.Stored {
			if i > 0 && spanset.Overlaps(s.Seam.Deleted, run.Intersect(nearTime(run.From))) {
				s.Taken = spanset.Add(s.Taken, window.Span{From: s.Seam.Stored[i-1].To, To: run.From})
			}
		}

		// The next point of a stream will bring all values since its checkpoint.
		if n := len(s.Seam.Stored); n > 0 {
			checkpoints, err := im.receiver.Node.Store().Marks(ctx, s.StreamKeys())
			if err != nil {
				return nil, err
			}
			if slices.ContainsFunc(checkpoints, func(c []byte) bool { return len(c) > 0 }) {
				s.TakeFrom(s.Seam.Stored[n-1].To)
			}
		}
	}
	return layouts, nil
}

func hasBadEdges(l *dmtv1.ImportLayout) bool {
	for i, e := range l.GetEdges() {
		if math.IsNaN(e) || math.IsInf(e, 0) || i > 0 && e <= l.Edges[i-1] {
			return true
		}
	}
	return false
}

// listImportOutcomes returns the outcomes that a user should know of, summed over all names.
func listImportOutcomes(t *outcome.Tally) []*dmtv1.ImportOutcome {
	byReason := make(map[string]*dmtv1.ImportOutcome)
	for _, s := range t.Summaries() {
		if s.Reason == stream.ReasonRepeated || s.Reason.Kind == outcome.Counted && s.Reason.Effect == outcome.Expected {
			continue
		}

		key := s.Reason.Code + " " + s.Reason.Kind.String()
		if byReason[key] == nil {
			byReason[key] = newImportOutcome(s.Reason)
		}
		byReason[key].Points += s.Points
	}
	return lists.Map(slices.Sorted(maps.Keys(byReason)), func(key string) *dmtv1.ImportOutcome { return byReason[key] })
}

func newImportOutcome(r outcome.Reason) *dmtv1.ImportOutcome {
	return &dmtv1.ImportOutcome{Outcome: r.Kind.String(), Reason: r.Code, Remedy: r.Remedy}
}
