package importer

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/importer/source"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/replay"
	"github.com/distributed-median-tracker/dmt/window"
)

// began is the time from which the tests count. It lies days before the clock of synctest.
const began = 10950 * 86400

func spanOf(from, to time.Duration) window.Span {
	return window.Span{From: began + int64(from.Seconds()), To: began + int64(to.Seconds())}
}

// fakeSource is a database with a chunk for each sample.
type fakeSource struct {
	series map[string]*source.Series
	types  map[string][]string
	onRead func(window.Span) error // may be nil
}

func (f *fakeSource) add(name string, at time.Duration, v float64, h *histogram.Histogram, pairs ...string) {
	l := labels.FromStrings(append([]string{nameLabel, name}, pairs...)...)
	key := string(l.Bytes(nil))
	if f.series == nil {
		f.series = make(map[string]*source.Series)
	}
	if f.series[key] == nil {
		f.series[key] = &source.Series{Labels: l}
	}

	ms := began*1000 + at.Milliseconds()
	c := source.Chunk{MinMs: ms, MaxMs: ms, Data: chunkenc.NewXORChunk()}
	if h != nil {
		c.Data = chunkenc.NewHistogramChunk()
	}
	appender, err := c.Data.Appender()
	if h != nil {
		_, _, _, err = appender.AppendHistogram(nil, 0, ms, h, false)
	} else {
		appender.Append(0, ms, v)
	}
	if err != nil {
		panic(err)
	}
	f.series[key].Chunks = append(f.series[key].Chunks, c)
}

var stale = math.Float64frombits(value.StaleNaN)

// addNative adds a scrape with the counts of (1, 2], (2, 4] and so on.
func (f *fakeSource) addNative(name string, at time.Duration, sum float64, counts []uint64, pairs ...string) {
	h := &histogram.Histogram{Sum: sum, PositiveSpans: []histogram.Span{{Offset: 1, Length: uint32(len(counts))}}}
	var previous uint64
	for _, n := range counts {
		h.Count += n
		h.PositiveBuckets = append(h.PositiveBuckets, int64(n-previous))
		previous = n
	}
	f.add(name, at, 0, h, pairs...)
}

// addClassic adds a scrape whose values are all 1.5.
func (f *fakeSource) addClassic(name string, at time.Duration, total float64, pairs ...string) {
	f.add(name+"_bucket", at, total, nil, append(pairs, "le", "2")...)
	f.add(name+"_bucket", at, total, nil, append(pairs, "le", "+Inf")...)
	f.add(name+"_count", at, total, nil, pairs...)
	f.add(name+"_sum", at, 1.5*total, nil, pairs...)
}

// addSteady adds a classic scrape each minute, of a process that has measured a value each second since began.
func (f *fakeSource) addSteady(name string, from, to time.Duration, pairs ...string) {
	for at := from; at <= to; at += time.Minute {
		f.addClassic(name, at, at.Seconds(), pairs...)
	}
}

func (*fakeSource) HasNativeHistograms() bool { return true }

func (f *fakeSource) Types(context.Context) (map[string][]string, error) { return f.types, nil }

func (f *fakeSource) Names(context.Context, window.Span) (names []string, _ error) {
	for _, s := range f.series {
		names = append(names, s.Labels.Get(nameLabel))
	}
	return names, nil
}

func (f *fakeSource) Read(_ context.Context, selectors []source.Selector, span window.Span, visit func(source.Series) error) error {
	if f.onRead != nil {
		if err := f.onRead(span); err != nil {
			return err
		}
	}

	for _, selector := range selectors {
		for _, key := range slices.Sorted(maps.Keys(f.series)) {
			s := *f.series[key]
			s.Chunks = slices.DeleteFunc(slices.Clone(s.Chunks), func(c source.Chunk) bool { return !span.Contains((c.MinMs - 1) / 1000) })
			if len(s.Chunks) == 0 || !selector.Matches(s.Labels) {
				continue
			}
			if err := visit(s); err != nil {
				return err
			}
		}
	}
	return nil
}

// countingCluster replays each request, and knows no seams. It fails unless each series moves backwards in time.
type countingCluster struct {
	mu       sync.Mutex
	plan     dmtv1.PlanImportResponse
	filledTo map[string]int64
	requests int
	series   []*dmtv1.ImportSeries // of the last request
}

func (c *countingCluster) PlanImport(context.Context, *dmtv1.PlanImportRequest) (*dmtv1.PlanImportResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.plan.NodeLabel = remotewrite.DefaultNodeLabel
	c.plan.ReplicaLabels = remotewrite.DefaultReplicaLabels()
	c.plan.BaseWidthS = cmp.Or(c.plan.BaseWidthS, 10)
	return &c.plan, nil
}

func (c *countingCluster) Import(ctx context.Context, r *dmtv1.ImportRequest) (*dmtv1.ImportResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests++
	c.series = r.Series
	body, err := remotewrite.Decompress(nil, r.WriteRequest, api.MaxRequestBytes)
	if err != nil {
		return nil, err
	}
	decoded, err := remotewrite.DecodeV1(body, remotewrite.Options{})
	if err != nil {
		return nil, err
	}
	if c.filledTo == nil {
		c.filledTo = make(map[string]int64)
	}

	span, base := window.Span{From: r.From, To: r.To}, window.Width(c.plan.BaseWidthS)
	if !span.Aligned(base) {
		return nil, fmt.Errorf("%v splits a bucket of %v", span, base)
	}

	s := replay.NewSlice(decoded.Points, span, base)
	err = s.Replay(ctx, time.Now(), decoded.Report.Outcomes())
	res := new(dmtv1.ImportResponse)
	for _, series := range s.Series {
		key := fmt.Sprint(series.SeriesID)
		if from, ok := c.filledTo[key]; ok && from < r.To {
			return nil, fmt.Errorf("%s is sent up to %d, but is stored from %d", key, r.To, from)
		}
		c.filledTo[key] = r.From

		res.Points += uint64(len(series.Events))
		for _, e := range series.Events {
			if e.Values != nil {
				res.Values += e.Values.Count()
			}
		}
	}
	return res, err
}

// optionsFor returns the options for importing a day into a countingCluster.
func optionsFor(t *testing.T, from *fakeSource, selectors ...string) Options {
	o := Options{
		Source: from, Cluster: new(countingCluster), Span: spanOf(0, 24*time.Hour),
		OnProgress: func(float64) {},
		OnHole:     func(name string) { t.Errorf("%s gets a hole", name) },
	}
	for _, text := range selectors {
		s, err := ParseSelector(text)
		if err != nil {
			t.Fatal(err)
		}
		o.Selectors = append(o.Selectors, s)
	}
	return o
}

func mustRun(t *testing.T, o Options) Result {
	t.Helper()
	r, err := Run(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// wantResult compares a result with lines of the form "NAME VALUES REASON...".
func wantResult(t *testing.T, o Options, want ...string) {
	t.Helper()
	r := mustRun(t, o)
	var got []string
	for _, n := range r.Names {
		line := fmt.Sprint(n.Name, " ", n.Values)
		for _, o := range n.Outcomes {
			line += " " + o.Reason
		}
		got = append(got, line)
	}
	for _, selector := range r.Unmatched {
		got = append(got, "no "+selector)
	}

	if !slices.Equal(got, want) {
		t.Errorf("Run = %q, want %q", got, want)
	}
}
