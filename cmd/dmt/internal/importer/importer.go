// Package importer is the command's side of "dmt import". It reads the histograms of a source name by name, in
// slices from the newest to the oldest, and sends them to the cluster. internal/telemetry/replay/DESIGN.md
// describes the protocol.
package importer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/klauspost/compress/snappy"
	"golang.org/x/sync/errgroup"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/importer/source"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/replay"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// The length of a slice follows its size. Longer slices repeat fewer margins, and take more memory.
	minSliceSeconds   = int64(replay.Alignment)
	firstSliceSeconds = 6 * minSliceSeconds
	maxSliceSeconds   = 144 * minSliceSeconds
	defaultSliceBytes = 64 << 20 // up to two slices are held at once

	// defaultRequestWeight is that of about 6,000 points. Heavier requests delay live writes for longer, and
	// lighter ones cost more round trips.
	defaultRequestWeight = 16 << 20

	// queuedRequests keeps the leader busy while the next node is decoded. Each takes about 200 KiB.
	queuedRequests = 32
)

// Source is the part of a source.Source that an import uses. It must be safe for concurrent use.
type Source interface {
	HasNativeHistograms() bool
	Names(context.Context, window.Span) ([]string, error)
	Types(context.Context) (map[string][]string, error)
	Read(context.Context, []source.Selector, window.Span, func(source.Series) error) error
}

// Options describe an import. The callbacks are required.
type Options struct {
	Source    Source
	Cluster   Cluster
	Span      window.Span // absolute; it is narrowed to whole base buckets
	Selectors []Selector  // none selects all histograms

	DryRun, IncludeDeleted bool
	// AllowOverlap also fills the time that the cluster seems to have under other labels or nodes, the
	// holes of merged series, and the time that a silent sender may still bring.
	AllowOverlap bool
	// Resolution is the time of which one scrape suffices, up to MaxResolution, even if the retention keeps more.
	Resolution time.Duration

	// OnProgress receives the finished share of the import, from 0 to 1.
	OnProgress func(share float64)
	// OnHole is called once for a name, before the import leaves a hole that only AllowOverlap may fill.
	OnHole func(name string)

	sliceBytes, requestWeight int // tests make them small
}

type importer struct {
	Options
	isMatched map[*Selector]bool
}

// sourceError is a failure to read or decode one name, which need not affect the next.
type sourceError struct{ error }

func (e sourceError) Unwrap() error { return e.error }

// Run imports. The result is valid even after an error, and running it again continues the import.
func Run(ctx context.Context, o Options) (r Result, _ error) {
	im := &importer{Options: o, isMatched: make(map[*Selector]bool)}
	im.sliceBytes = cmp.Or(o.sliceBytes, defaultSliceBytes)
	im.requestWeight = cmp.Or(o.requestWeight, defaultRequestWeight)
	if len(o.Selectors) == 0 {
		im.Selectors = []Selector{{}}
	}

	// A cluster that refuses imports should say so before the source is searched.
	if _, err := o.Cluster.PlanImport(ctx, new(dmtv1.PlanImportRequest)); err != nil {
		return r, err
	}
	names, err := im.findNames(ctx)
	if err != nil {
		return r, err
	}

	var failures []error
	for i := range names {
		n := &nameImport{importer: im, histogram: &names[i], result: &NameResult{Name: names[i].name}}
		err := n.run(ctx, func(share float64) { o.OnProgress((float64(i) + share) / float64(len(names))) })

		n.result.Series = n.series.count()
		if n.result.Series > 0 || len(n.result.Outcomes) > 0 {
			r.Names = append(r.Names, n.result)
		}
		if err != nil {
			failures = append(failures, fmt.Errorf("import %s: %w", names[i].name, err))
			if !errors.As(err, new(sourceError)) || ctx.Err() != nil {
				break
			}
		}
	}
	if len(failures) > 0 {
		return r, errors.Join(failures...)
	}

	for i := range o.Selectors {
		if !im.isMatched[&o.Selectors[i]] {
			r.Unmatched = append(r.Unmatched, o.Selectors[i].text)
		}
	}
	return r, nil
}

// nameImport is the import of one name.
type nameImport struct {
	*importer
	histogram *histogramName
	result    *NameResult
	series    distinctCounter
	hasHole   bool // OnHole has been called

	span            window.Span
	base            window.Width
	options         remotewrite.Options
	keptFromByWidth map[int64]int64
	forgottenUntil  int64
	survey          sourceSurvey // the latest

	// isPlanned has the hash of each series that the source has shown. It is true once runs has those of the series.
	isPlanned  map[uint64]bool
	isMerged   map[uint64]bool // several streams may feed the series
	runs       map[uint64][]*storedRun
	samples    []source.Sample   // reused
	columns    [][]source.Sample // reused
	compressed []byte            // reused; it is as large as an uncompressed request
	requests   chan *dmtv1.ImportRequest
}

// run reads, converts and sends at the same time. After an error of the source, the finished requests are still sent.
func (n *nameImport) run(ctx context.Context, onProgress func(share float64)) (err error) {
	if err := n.histogram.probeErr; err != nil {
		return sourceError{fmt.Errorf("find its type: %w", err)}
	}
	if n.span, err = n.plan(ctx); err != nil {
		return err
	}
	n.isPlanned = make(map[uint64]bool)
	n.isMerged = make(map[uint64]bool)
	n.runs = make(map[uint64][]*storedRun)

	var sent NameResult
	n.requests = make(chan *dmtv1.ImportRequest, queuedRequests)
	sender, ctx := errgroup.WithContext(ctx)
	sender.Go(func() error {
		for r := range n.requests {
			res, err := n.Cluster.Import(ctx, r)
			if err != nil {
				return err
			}
			sent.addResponse(res)
		}
		return nil
	})

	readCtx, stopReading := context.WithCancel(ctx)
	defer stopReading()
	read := make(chan *slice, 1)
	var reader errgroup.Group
	reader.Go(func() error {
		defer close(read)
		return n.readSlices(readCtx, read)
	})

	for s := range read {
		err = n.store(ctx, s, func(share float64) {
			onProgress((float64(n.span.To-s.span.To) + share*float64(s.span.Seconds())) / float64(n.span.Seconds()))
		})
		if err != nil {
			stopReading()
			break
		}
	}
	if readErr := reader.Wait(); readErr != nil && err == nil {
		err = sourceError{readErr}
	}

	close(n.requests)
	err = cmp.Or(sender.Wait(), err)
	n.result.addResponse(&dmtv1.ImportResponse{
		Points: sent.Points, Values: sent.Values, DiskBytes: sent.DiskBytes, Outcomes: sent.Outcomes, Span: api.ImportSpanToProto(sent.Span),
	})
	if err == nil {
		onProgress(1)
	}
	return err
}

// readSlices reads the span from the newest slice to the oldest. out must have room for one slice.
func (n *nameImport) readSlices(ctx context.Context, out chan<- *slice) error {
	seconds, longest := firstSliceSeconds, maxSliceSeconds
	for to := n.span.To; to > n.span.From; {
		s := newSlice(n.histogram, window.Span{From: max(n.span.From, floorToCut(to-seconds, n.base)), To: to}, n.options)
		limitBytes := n.sliceBytes
		if seconds == minSliceSeconds {
			limitBytes = math.MaxInt
		}

		err := s.read(ctx, n.Source, limitBytes)
		if seconds > minSliceSeconds && (errors.Is(err, errFull) || isSourceTimeout(err)) {
			seconds = max(minSliceSeconds, replay.Alignment.Floor(seconds/2))
			if isSourceTimeout(err) {
				longest = seconds
			}
			continue
		}
		if err != nil {
			return err
		}
		if err := s.lookBack(ctx, n.Source); err != nil {
			return err
		}

		to = s.span.From
		if s.sizeBytes() < n.sliceBytes/2 {
			seconds = min(2*seconds, longest)
		}
		if len(s.streams) == 0 {
			continue
		}

		// The next slice is read while the second half of this one is stored, and takes the memory of the first.
		out <- s
		select {
		case <-s.halfStored:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// floorToCut rounds a time down to one at which a request should begin. The base width need not divide the alignment.
func floorToCut(t int64, base window.Width) int64 { return base.Floor(replay.Alignment.Floor(t)) }

func isSourceTimeout(err error) bool {
	e, ok := errors.AsType[*upstream.Error](err)
	return ok && e.IsTimeout()
}

// plan learns how the leader treats the name, and returns the span to read, which may be empty.
func (n *nameImport) plan(ctx context.Context) (span window.Span, _ error) {
	plan, err := n.Cluster.PlanImport(ctx, &dmtv1.PlanImportRequest{Name: n.histogram.name})
	if err != nil {
		return span, err
	}
	rules, err := intake.ParseMergeRules(lists.Map(plan.GetMergedLabels(), func(label string) string { return "*:" + label }))
	if err != nil {
		return span, err
	}
	n.keptFromByWidth = plan.GetKeptFromByWidth()
	n.forgottenUntil = plan.GetForgottenUntil()
	n.result.LacksLiveData = plan.GetLacksLiveData()
	n.options = remotewrite.Options{
		NodeLabel: plan.GetNodeLabel(), ReplicaLabels: plan.GetReplicaLabels(), MergeRules: rules, IgnoreClassic: plan.GetIgnoresClassic(),
	}

	n.base = window.Width(max(1, plan.GetBaseWidthS()))
	span = window.Span{From: n.base.Floor(n.Span.From + int64(n.base) - 1), To: n.base.Floor(n.Span.To)}
	if o := plan.GetSkipped(); o != nil {
		n.result.addOutcome(o.GetOutcome(), o.GetReason(), o.GetRemedy(), 0)
		span.From = span.To
	} else if span.From < plan.GetKeptFrom() {
		n.result.skip(replay.ReasonExpired, 0)
		span.From = plan.GetKeptFrom()
	}

	if span.From >= span.To { // the selectors may well match what is not read
		for _, s := range n.histogram.selectors {
			n.isMatched[s] = true
		}
	}
	return span, nil
}

// store sends a slice node by node.
func (n *nameImport) store(ctx context.Context, s *slice, onProgress func(share float64)) error {
	if err := n.planSlice(ctx, s); err != nil {
		return err
	}

	for _, st := range s.streams {
		for _, selector := range s.selectors {
			isHistogram := st.firstMs != math.MaxInt64 || st.otherReason != nil
			n.isMatched[selector] = n.isMatched[selector] || isHistogram && selector.others.Matches(st.labels)
		}
	}

	b := batcher{span: s.span, base: n.base, targetWeight: n.requestWeight, send: n.send}
	d := decoder{fromMs: s.span.From * 1000, columns: n.columns, skip: func(reason outcome.Reason, atMs int64) {
		if s.span.Contains(secondOf(atMs)) {
			n.result.skip(reason, 1)
		}
	}}
	d.thinner = thinner{s.span, n.base, window.Width(n.Resolution / time.Second), n.keptFromByWidth}
	nodes := slices.Sorted(maps.Keys(s.byNode))
	for i, node := range nodes {
		if i == len(nodes)/2 {
			close(s.halfStored)
		}

		tracks, err := n.examineNode(ctx, s, node, &d)
		if err != nil {
			return sourceError{err}
		}
		for _, t := range tracks {
			if _, within, _ := t.split(s.span, 0); len(within) > 0 {
				n.series.add(t.hash)
			}
		}

		if err := b.addNode(ctx, tracks); err != nil {
			return err
		}
		s.releaseNode(node)
		onProgress(float64(i) / float64(len(nodes)))
	}
	n.columns = d.columns
	return b.flush(ctx)
}

// send queues a request.
func (n *nameImport) send(ctx context.Context, span window.Span, request []byte, series []*dmtv1.ImportSeries) error {
	n.compressed = snappy.Encode(n.compressed[:cap(n.compressed)], request)
	r := &dmtv1.ImportRequest{
		From: span.From, To: span.To, WriteRequest: slices.Clone(n.compressed), Series: series, DryRun: n.DryRun, IncludeDeleted: n.IncludeDeleted,
	}
	select {
	case n.requests <- r:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
