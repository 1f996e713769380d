package importer

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream/streamtest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

const hour, minute = time.Hour, time.Minute

// The histories are cut every ten minutes, at a random phase.
func TestRun_CountsHonestSendersDespiteCuts(t *testing.T) {
	testenv.Long(t)
	random := rand.New(rand.NewPCG(1, 0)) // the rules themselves miss their bounds in rare histories
	for _, kind := range append(streamtest.Healthy, streamtest.Honest...) {
		for seed := range uint64(testenv.Rounds(1, 12)) {
			h := kind.History(seed).Measured()
			shift := time.Second + time.Duration(random.IntN(600))*time.Second
			from := new(fakeSource)
			for _, s := range h {
				sum := s.Sum
				if s.IsStale {
					sum = stale
				}
				from.addNative("x", shift+s.At, sum, s.Bins[:], "instance", "a", "route", "/"+s.Route)
			}

			o := optionsFor(t, from, "x")
			o.Span = spanOf(0, streamtest.MaxDuration+hour)
			o.sliceBytes = 1
			if got := mustRun(t, o).Names[0].Values; got < h.LeastCount(false) || got > h.NewValues() {
				t.Errorf("%s, seed %d, shifted by %v: counted %d, want %d to %d", kind.Name, seed, shift, got, h.LeastCount(false), h.NewValues())
			}
		}
	}
}

// With fast scrapes, one slice may hold and join the steps that its neighbour counts at once.
func TestRun_JoinsNoHeldStepsAcrossACut(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 0))
	for range 40 {
		from := new(fakeSource)
		var total, atCut int
		interval := time.Duration(1+random.IntN(5)) * time.Second
		burstAt := 10*minute - time.Duration(random.IntN(30))*interval
		for at := 10*minute - 40*interval; at < 11*minute; at += interval {
			if at >= burstAt {
				total += random.IntN(100_000)
			}
			if at == 10*minute {
				atCut = total
			}
			from.addClassic("x", at, float64(total), "instance", "a")
		}

		o := optionsFor(t, from)
		o.Span = spanOf(10*minute, 20*minute)
		wantResult(t, o, fmt.Sprint("x ", total-atCut))
		o.Span = spanOf(0, 10*minute)
		wantResult(t, o, fmt.Sprint("x ", atCut))
	}
}

func TestRun_LooksBackAcrossOutages(t *testing.T) {
	from := new(fakeSource)
	from.addSteady("target", minute, hour, "instance", "a")
	from.addSteady("target", 23*hour+30*minute, 24*hour, "instance", "a")

	// This series is hidden for hours, while its target is scraped. Its old total must not count again.
	from.addSteady("series", 23*hour, 24*hour, "instance", "a", "code", "200")
	from.addClassic("series", minute, 0, "instance", "a", "code", "200")
	from.addClassic("series", minute, 50, "instance", "a", "code", "500")
	from.addClassic("series", 23*hour+30*minute, 51, "instance", "a", "code", "500")

	wantResult(t, optionsFor(t, from), "series 86401", "target 86340")
}

func TestRun_LooksBackInAllReplicas(t *testing.T) {
	from := new(fakeSource)
	from.addSteady("x", minute, hour, "instance", "a", "code", "200", "prometheus_replica", "old")
	from.addSteady("x", hour+5*minute, 3*hour, "instance", "a", "code", "200", "prometheus_replica", "new")
	from.addClassic("x", 30*minute, 50, "instance", "a", "code", "500", "prometheus_replica", "old")
	from.addClassic("x", 150*minute, 51, "instance", "a", "code", "500", "prometheus_replica", "new")

	o := optionsFor(t, from)
	o.Span = spanOf(2*hour, 3*hour)
	wantResult(t, o, "x 3601")
}

func TestRun_CountsReplicasAndFormsOnce(t *testing.T) {
	from := new(fakeSource)
	from.addSteady("replicas", minute, hour, "instance", "a", "prometheus_replica", "a")
	from.addSteady("replicas", 2*hour, 3*hour, "instance", "a", "prometheus_replica", "a")
	from.addSteady("replicas", 10*minute+20*time.Second, 170*minute, "instance", "a", "prometheus_replica", "b")

	from.addSteady("forms", minute, 3*hour, "instance", "a")
	for at := hour; at < 2*hour; at += minute {
		from.addNative("forms", at, 1.5*at.Seconds(), []uint64{uint64(at.Seconds())}, "instance", "a")
	}
	from.add("forms", 2*hour, stale, nil, "instance", "a")

	o := optionsFor(t, from)
	o.sliceBytes = 1
	wantResult(t, o, "forms 10740", "replicas 10740 superseded")
}

func TestRun_CountsNoOldTotalAfterAnIncompleteLeadIn(t *testing.T) {
	from := new(fakeSource)
	from.addSteady("x", minute, 3*hour, "instance", "a", "code", "200")
	from.addClassic("x", 30*minute, 50, "instance", "a", "code", "500")
	from.add("x_bucket", 2*hour, 50, nil, "instance", "a", "code", "500", "le", "2")
	from.addClassic("x", 2*hour+minute, 50, "instance", "a", "code", "500")
	from.addClassic("x", 2*hour+2*minute, 51, "instance", "a", "code", "500")

	o := optionsFor(t, from)
	o.Span = spanOf(0, 3*hour)
	wantResult(t, o, fmt.Sprint("x ", 10740+51, " incomplete"))
}

func TestRun_FindsHistogramsAndNamesWhatItSkips(t *testing.T) {
	from := &fakeSource{types: map[string][]string{"declared": {"gaugehistogram"}}}
	for _, at := range []time.Duration{minute, 2 * minute} {
		for _, name := range []string{"classic", "declared", "marked"} {
			from.addClassic(name, at, at.Seconds(), "instance", "a")
		}
		from.addNative("native", at, 1.5*at.Seconds(), []uint64{uint64(at.Seconds())}, "instance", "a")
		from.add("marked_gcount", at, 1, nil, "instance", "a")
		from.addClassic("job:rule", at, at.Seconds())
		from.addClassic("fractional", at, 0.5, "instance", "a")
		from.add("vm_bucket", at, 1, nil, "vmrange", "1...2")
		from.add("partial_bucket", at, 1, nil, "le", "1")
		for _, name := range []string{"up", "summary_sum", "summary_count"} {
			from.add(name, at, 1, nil, "instance", "a")
		}
	}

	wantResult(t, optionsFor(t, from), "classic 60", "declared 0 gauge_histogram", "fractional 0 invalid_counts",
		"job:rule 0 recording_rule", "marked 0 gauge_histogram", "native 60", "partial 0 incomplete", "vm 0 vmrange")

	o := optionsFor(t, from, "classic", "native")
	o.Cluster = &countingCluster{plan: dmtv1.PlanImportResponse{IgnoresClassic: true}}
	wantResult(t, o, "classic 0 classic_disabled", "native 60")
	o.Cluster = &countingCluster{plan: dmtv1.PlanImportResponse{KeptFrom: began + 86400}}
	wantResult(t, o, "classic 0 too_old", "native 0 too_old")
}

func TestRun_Selectors(t *testing.T) {
	from := new(fakeSource)
	from.addSteady("x", minute, 2*minute, "job", "a")
	from.addSteady("x", minute, 3*minute, "job", "b")
	from.addSteady("y", minute, 2*minute, "job", "a")
	from.add("up", minute, 1, nil)

	wantResult(t, optionsFor(t, from, "x_bucket"), "x 180")
	wantResult(t, optionsFor(t, from, `x{job="b",*}`), "x 120")
	wantResult(t, optionsFor(t, from, "x{*}", `{job="a"}`), "x 180", "y 60")
	wantResult(t, optionsFor(t, from, `{__name__!="x"}`), "y 60")
	wantResult(t, optionsFor(t, from, "y", "up", `y{job="b"}`), "y 60", "no up", `no y{job="b"}`)

	for _, text := range []string{"", "rate(x[1m])", `x_bucket{le="1"}`} {
		if _, err := ParseSelector(text); err == nil {
			t.Errorf("ParseSelector(%q) succeeds", text)
		}
	}
}

func TestRun_ShortensSlicesThatAreSlowOrLarge(t *testing.T) {
	from := new(fakeSource)
	from.addSteady("x", 20*hour, 24*hour, "instance", "a")
	o := optionsFor(t, from)
	o.Span = spanOf(20*hour, 24*hour)
	o.sliceBytes = 1
	wantResult(t, o, "x 14400")
	if got := o.Cluster.(*countingCluster).requests; got != 24 {
		t.Errorf("four hours took %d requests, want one for every ten minutes", got)
	}

	timeout, patience := &upstream.Error{Type: "timeout"}, int64(3600)
	from.onRead = func(span window.Span) error {
		if span.Seconds() > patience {
			return timeout
		}
		return nil
	}
	o.Cluster, o.sliceBytes = new(countingCluster), 0
	wantResult(t, o, "x 14400")

	patience = 0
	if _, err := Run(t.Context(), o); !errors.Is(err, timeout) {
		t.Errorf("Run with a source that always times out = %v, want that error", err)
	}
}

func TestRun_ReadsAheadOnceHalfASliceIsStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		from := new(fakeSource)
		for _, node := range []string{"a", "b", "c", "d"} {
			from.addSteady("x", 20*hour, 24*hour, "instance", node)
		}
		o := optionsFor(t, from)
		o.Span = spanOf(22*hour, 24*hour)

		var isSecondRead atomic.Bool
		from.onRead = func(span window.Span) error {
			if span.From == o.Span.From-leadInSeconds {
				isSecondRead.Store(true)
			}
			return nil
		}
		var got []bool
		o.OnProgress = func(float64) {
			synctest.Wait()
			got = append(got, isSecondRead.Load())
		}

		wantResult(t, o, "x 28800")
		if want := []bool{false, false, true, true}; !slices.Equal(got[:4], want) {
			t.Errorf("after each node of the first slice, the second has been read: %v, want %v", got[:4], want)
		}
	})
}

func TestSlice_ReleasesOnlyOneNode(t *testing.T) {
	s := newSlice(&histogramName{name: "x", selectors: []*Selector{{}}}, spanOf(0, hour), remotewrite.Options{}.WithDefaults())
	streamOf := func(node string) *stream {
		return s.streamOf(labels.FromStrings(nameLabel, "x_bucket", "le", "1", "instance", node))
	}
	released := weak.Make(streamOf("a"))
	kept := streamOf("b")

	s.releaseNode("a")
	runtime.GC()
	if released.Value() != nil {
		t.Error("the stream of the released node is still in memory")
	}
	if streamOf("b") != kept {
		t.Error("the stream of the other node was replaced")
	}
}

func TestRun_CutsLargeNodesAtWholeBuckets(t *testing.T) {
	from := new(fakeSource)
	from.addSteady("x", 0, 24*hour, "instance", "a")

	for _, baseSeconds := range []int64{45, 900, 3600} {
		o := optionsFor(t, from)
		o.Cluster = &countingCluster{plan: dmtv1.PlanImportResponse{BaseWidthS: baseSeconds}}
		o.requestWeight = 1
		wantResult(t, o, "x 86400")
	}
}

func TestBatcher_KeepsLargeNodesWithinTheLimits(t *testing.T) {
	testenv.Long(t)
	f := func(streams, points int) (sent int64, _ error) {
		one := track{stream: new(stream)}
		for i := range points {
			one.points = append(one.points, point{atMs: int64(began+10*(i+1)) * 1000, encoded: []byte{0}})
		}
		tracks := make([]track, streams)
		for i := range tracks {
			tracks[i] = one
		}

		b := batcher{span: window.Span{From: began, To: began + 10*int64(points)}, base: 10, targetWeight: defaultRequestWeight}
		b.send = func(_ context.Context, span window.Span, request []byte, _ []*dmtv1.ImportSeries) error {
			const bytesPerPoint, maxHistograms = 3, 50_000
			if n := (len(request) - 2*streams) / bytesPerPoint; span.To != b.span.To-sent || n > maxHistograms {
				t.Errorf("%d streams: after %d s, a request has %v and %d points", streams, sent, span, n)
			}
			sent += span.Seconds()
			return nil
		}
		err := b.addNode(t.Context(), tracks)
		return sent, err
	}

	for streams, points := range map[int]int{10: 8000, 5000: 40} {
		if sent, err := f(streams, points); err != nil || sent != 10*int64(points) {
			t.Errorf("%d streams: sent %d s, %v; want %d s", streams, sent, err, 10*points)
		}
	}
	if _, err := f(20_000, 4); err == nil {
		t.Error("20,000 streams of one node give no error")
	}
}

func TestDistinctCounter_IsCloseInBoundedMemory(t *testing.T) {
	testenv.Long(t)
	var c distinctCounter
	for range 2 {
		random := rand.New(rand.NewPCG(1, 2))
		for range 200_000 {
			c.add(random.Uint64())
		}
	}
	if n := c.count(); n < 196_000 || n > 204_000 || len(c.sample) > maxExactSeries {
		t.Errorf("count = %d from %d hashes, want about 200,000 from at most %d", n, len(c.sample), maxExactSeries)
	}
}

// hookedCluster calls a function before each request.
type hookedCluster struct {
	Cluster
	before func() error
}

func (c hookedCluster) Import(ctx context.Context, r *dmtv1.ImportRequest) (*dmtv1.ImportResponse, error) {
	if err := c.before(); err != nil {
		return nil, err
	}
	return c.Cluster.Import(ctx, r)
}

func TestRun_CountsOnceDespiteInterruptionsAndRivals(t *testing.T) {
	random := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	testenv.InFakeTime(t, func(t *testing.T) {
		c := clustertest.Start(t, 3, clustertest.Options{Synctest: true})
		from := new(fakeSource)
		for i := range 3 {
			from.addSteady("x", minute, 3*hour, "instance", fmt.Sprint(i))
		}
		cluster := NewCluster(c.Client(), minute)
		after := func(requests int, f func() error) Options {
			o := optionsFor(t, from)
			o.Span = spanOf(0, 3*hour)
			o.sliceBytes, o.requestWeight = 1<<(10+random.IntN(10)), 1<<(10+random.IntN(7))
			o.Cluster = hookedCluster{cluster, func() error {
				if requests--; requests == 0 {
					return f()
				}
				return nil
			}}
			return o
		}

		killed := errors.New("killed")
		if _, err := Run(t.Context(), after(2+random.IntN(2), func() error { return killed })); !errors.Is(err, killed) {
			t.Fatalf("Run = %v, want %v", err, killed)
		}

		leader := c.Leader()
		var runs sync.WaitGroup
		for _, o := range []Options{after(0, nil), after(3, func() error { c.Kill(leader); return nil })} {
			runs.Go(func() {
				if _, err := Run(t.Context(), o); err != nil {
					t.Error(err)
				}
			})
		}
		runs.Wait()

		wantResult(t, after(0, nil), "x 0 after_first_data")
		answer, err := c.Client().Query(t.Context(), window.Query{Metric: "x"})
		if err != nil || answer.Results[0].Count != 3*10740 {
			t.Errorf("Query = %+v, %v; want %d values", answer.Results, err, 3*10740)
		}
	})
}

type busyCluster struct{ clienthook.Client }

func (busyCluster) Retry(context.Context, func(context.Context, clienthook.RPC) (any, error)) (any, error) {
	return &dmtv1.ImportResponse{Busy: "member a is slow"}, nil
}

func TestCluster_BusyIsNoSuccess(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		_, err := patientCluster{clienthook.Hook{Client: busyCluster{}}, minute}.Import(t.Context(), nil)
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "member a is slow") {
			t.Errorf("Import = %v, want a timeout with its cause", err)
		}
	})
}

func TestRun_GoesOnAfterAnErrorOfTheSource(t *testing.T) {
	from := new(fakeSource)
	from.addSteady("b", minute, 2*minute)
	from.addSteady("c", minute, 2*minute)
	from.add("a", minute, 1, nil)
	broken, reads := errors.New("broken"), 0
	from.onRead = func(window.Span) error {
		if reads++; reads <= 2 {
			return broken
		}
		return nil
	}

	r, err := Run(t.Context(), optionsFor(t, from))
	if want := "import a: find its type: broken\nimport b: broken"; fmt.Sprint(err) != want || len(r.Names) != 1 || r.Names[0].Values != 60 {
		t.Errorf("Run = %+v, %v; want the values of c, and %q", r.Names, err, want)
	}
}

func TestRun_LooksBackInPartsIfTheSourceIsSlow(t *testing.T) {
	from := new(fakeSource)
	from.addSteady("x", minute, hour, "instance", "a")
	from.addSteady("x", 5*hour+minute, 6*hour, "instance", "a")
	from.onRead = func(span window.Span) error {
		if span.Seconds() > 1000 {
			return &upstream.Error{Type: "timeout"}
		}
		return nil
	}

	o := optionsFor(t, from)
	o.Span = spanOf(5*hour, 6*hour)
	wantResult(t, o, "x 18000")
}

func TestRun_SendsTheEdgesOfBothForms(t *testing.T) {
	from := new(fakeSource)
	from.addClassic("x", minute, 1)
	from.addNative("x", minute, 1.5, []uint64{1})

	o, c := optionsFor(t, from), &countingCluster{plan: dmtv1.PlanImportResponse{KeptFromByWidth: map[int64]int64{10: 0}}}
	o.Cluster = c
	mustRun(t, o)
	if l := c.series[0].Layouts; len(l) != 1 || fmt.Sprint(l[0].Edges) != "[2]" {
		t.Errorf("the layouts are %v, want the edge 2", l)
	}
}
