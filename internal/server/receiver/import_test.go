package receiver

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/otlp"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/replay"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// importFixture is a leader. Its times are in seconds since began.
type importFixture struct {
	*Importer
	t     *testing.T
	began int64
}

const threeDays = 3 * 86400

func withImporter(t *testing.T, limits validate.Limits, test func(*importFixture)) {
	synctest.Test(t, func(t *testing.T) {
		rc := newTestReceiver(t, limits)
		test(&importFixture{rc.NewImporter(remotewrite.Options{}, nil), t, time.Now().Unix() - threeDays})
	})
}

// scrapes returns a histogram x of node a with one total for each minute after a time. A total of -1 is a
// stale marker, and -2 is no scrape.
func (f *importFixture) scrapes(code string, after int64, totals ...int) (series [][]byte) {
	for i, n := range totals {
		at := time.Unix(f.began+after+60*int64(i+1), 0)
		labels := writetest.Labels("__name__", "x", "code", code, "instance", "a")
		if n == -1 {
			series = append(series, writetest.Sample(labels, at, math.Float64frombits(0x7ff0000000000002)))
		} else if n >= 0 {
			series = append(series, writetest.CustomBuckets(labels, at, &dto.Histogram{
				SampleCount: new(uint64(n)), SampleSum: new(1.5 * float64(n)),
				Bucket: []*dto.Bucket{{UpperBound: new(0.5)}, {UpperBound: new(1.0)}, {UpperBound: new(2.0), CumulativeCount: new(uint64(n))}},
			}))
		}
	}
	return series
}

func (f *importFixture) request(from, to int64, series ...[][]byte) *dmtv1.ImportRequest {
	return &dmtv1.ImportRequest{From: f.began + from, To: f.began + to, WriteRequest: writetest.Compressed(slices.Concat(series...)...)}
}

func (f *importFixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// wantImport compares a response with "VALUES REASON...".
func (f *importFixture) wantImport(req *dmtv1.ImportRequest, want string) {
	f.t.Helper()
	res, err := f.Import(f.t.Context(), req)
	f.must(err)

	got := fmt.Sprint(res.Busy, res.Values)
	for _, o := range res.Outcomes {
		got += " " + o.Reason
	}
	if got != want {
		f.t.Errorf("Import of [%d, %d) = %q, want %q", req.From-f.began, req.To-f.began, got, want)
	}
}

func (f *importFixture) sendLive(series [][]byte) {
	f.t.Helper()
	for _, s := range series {
		r, err := remotewrite.DecodeV1(writetest.Request(s), remotewrite.Options{})
		f.must(err)
		f.must(f.receiver.commitPoints(f.t.Context(), "", r.Points, nil, &remoteWriteReport{Report: r.Report}))
	}
}

func TestImport_StoresWhatRemoteWriteWould(t *testing.T) {
	// An outage, more idle times than a series has live spans, and an end right after a cut.
	totals := []int{7, 8, -2, -2, -2, 11}
	for len(totals) < 130 {
		totals = append(totals, 11+len(totals)/6)
	}
	totals = append(totals, -1)

	describe := func(store func(*importFixture, [][]byte)) (text string) {
		withImporter(t, validate.Limits{}, func(f *importFixture) {
			store(f, f.scrapes("200", 0, totals...))

			db := f.receiver.Node.Store()
			live, err := db.LiveGroups(f.t.Context(), storage.Filter{}, nil, true)
			f.must(err)
			text = fmt.Sprintln(db.Stats().Values, live)
			f.must(db.BucketEdges(f.t.Context(), storage.Filter{}, func(s storage.Series, edges []float64) { text += fmt.Sprintln(s, edges) }))
		})
		return text
	}

	want := describe((*importFixture).sendLive)
	got := describe(func(f *importFixture, series [][]byte) {
		f.wantImport(f.request(7800, 9000, series), "0")
		f.wantImport(f.request(0, 7800, series), "25 unknown_age")
		if n := f.receiver.Node.Store().MarkCount(); n != 0 {
			f.t.Errorf("the import has left %d checkpoints", n)
		}
	})
	if got != want {
		t.Errorf("the import has stored\n%swant\n%s", got, want)
	}
}

func (f *importFixture) prepareWrite(from, to int64, totals ...int) *importWrite {
	f.t.Helper()
	decoded, err := remotewrite.DecodeV1(writetest.Request(f.scrapes("200", 0, totals...)...), f.options)
	f.must(err)
	validator, err := f.receiver.core.NewValidator()
	f.must(err)

	slice := replay.NewSlice(decoded.Points, window.Span{From: f.began + from, To: f.began + to}, validator.Tiers.Base())
	f.must(slice.Replay(f.t.Context(), time.Now(), decoded.Report.Outcomes()))
	w := &importWrite{rc: f.receiver, limits: entryLimits{Validator: &validator}}
	f.must(w.prepare(f.t.Context(), slice.Series))
	return w
}

func TestImport_GivesGapsToACrashLoop(t *testing.T) {
	withImporter(t, validate.Limits{}, func(f *importFixture) {
		var totals []int
		for run := range 20 {
			totals = append(totals, 10*run, 10*run+1, -2, -2, -2, -2, -2, -2, -2, -2)
		}

		deltas := f.prepareWrite(0, 12000, totals...).series[0].deltas
		if gaps := slices.DeleteFunc(deltas, func(d storage.Delta) bool { return d.GapSeconds == 0 }); len(gaps) != 19 {
			f.t.Errorf("%d of 19 silences are gaps, want all", len(gaps))
		}
	})
}

func TestImport_GivesGapsOnlyToOutages(t *testing.T) {
	withImporter(t, validate.Limits{}, func(f *importFixture) {
		w := f.prepareWrite(360, 1200, 0, 1, 1, 1, 1, 1, 2, -2, -2, -2, -2, 7)
		if d := w.series[0].deltas; len(d) != 2 || d[0].GapSeconds != 0 || d[1].GapSeconds != 300 {
			f.t.Errorf("the deltas are %+v, want one without a gap, and one after 300 s", d)
		}

		if err := w.commit(f.t.Context(), 0); !errors.Is(err, rpcerr.ErrNotLeader) {
			f.t.Errorf("commit with the seams of another term = %v, want %v", err, rpcerr.ErrNotLeader)
		}
	})
}

// lateCancel is a context that is cancelled just after its first check.
type lateCancel struct {
	context.Context
	cancel context.CancelFunc
}

func (c lateCancel) Err() error {
	defer c.cancel()
	return c.Context.Err()
}

func TestImport_AwaitsItsEntryAfterTheCallerHasGone(t *testing.T) {
	withImporter(t, validate.Limits{}, func(f *importFixture) {
		ctx, cancel := context.WithCancel(f.t.Context())
		defer cancel()
		_, term := f.receiver.Node.Store().Applied()

		w := importWrite{rc: f.receiver}
		entry := []storage.Marked{{Reports: []storage.SeriesReport{{Metric: "x", Node: "a", At: f.began}}}}
		f.must(w.propose(lateCancel{ctx, cancel}, term, entry, metrics.Commit{}))
	})
}

func TestImport_ObeysTheLimitOnTheRateOfValues(t *testing.T) {
	withImporter(t, validate.Limits{}, func(f *importFixture) {
		f.must(f.receiver.Limiter.TakeValues(1 << 46))
		f.wantImport(f.request(0, 600, f.scrapes("200", 0, 0, largePointValues)), "0 max_value_rate")
		if _, err := f.Import(f.t.Context(), f.request(0, 600, f.scrapes("500", 0, 0, 1))); connect.CodeOf(err) != connect.CodeResourceExhausted {
			f.t.Errorf("Import at the limit = %v, want resource_exhausted", err)
		}
	})
}

func TestImport_StopsAtTheFirstLiveData(t *testing.T) {
	withImporter(t, validate.Limits{}, func(f *importFixture) {
		ok, failed := f.scrapes("200", 0, 0, 10, 20, 30, 40, 50, 60, 70), f.scrapes("500", 300, 2, 3, 4)
		f.sendLive(ok[3:])
		f.sendLive(failed[1:]) // this point counts in full, with the values of the one before

		f.wantImport(f.request(0, 600, ok, failed), "20 after_first_data")
		f.wantImport(f.request(0, 600, ok, failed), "0 after_first_data")
	})
}

func TestImport_KeepsASeriesThatBeginsJustBeforeACut(t *testing.T) {
	for _, c := range []struct{ cut, to int64 }{{600, 1200}, {300, 300}} {
		withImporter(t, validate.Limits{}, func(f *importFixture) {
			ok, failed := f.scrapes("200", c.cut-180, 0, 0, 0), f.scrapes("500", c.cut-60, 2, 3)
			f.wantImport(f.request(c.cut, 1200, ok, failed), "1")

			res, err := f.Import(f.t.Context(), f.request(0, c.to, ok, failed))
			if res.GetValues() != 2 {
				f.t.Errorf("Import up to %d after a cut at %d = %v, %v; want 2 values", c.to, c.cut, res, err)
			}
		})
	}
}

func TestImport_LeavesRecentPointsOfUnknownSeries(t *testing.T) {
	withImporter(t, validate.Limits{}, func(f *importFixture) {
		const from = threeDays - 420
		known, unknown := f.scrapes("200", from, 0, 1, 2, 3, 4, 5), f.scrapes("500", from, 0, 1, 2, 3, 4, 5)
		f.sendLive(known[5:])
		f.wantImport(f.request(from, threeDays, known), "4 after_first_data")
		f.wantImport(f.request(from, threeDays, unknown), "1 too_recent")
	})
}

func TestImport_ObeysQuarantinesAndRetention(t *testing.T) {
	withImporter(t, validate.Limits{}, func(f *importFixture) {
		node := f.receiver.Node
		nodetest.Add(f.t, node, "x", "a", 1)
		_, err := node.Quarantine(f.t.Context(), raftfsm.Quarantine{Delete: raftfsm.Delete{Metric: "x{*}", Nodes: []string{"a"}}, Reason: "test"})
		f.must(err)

		hidden := f.request(60, 600, f.scrapes("200", 0, 0, 1, 2))
		f.wantImport(hidden, "2")
		f.wantImport(hidden, "0 after_first_data")
		if answer, err := node.Query(f.t.Context(), window.Query{Metric: "x{*}"}); err == nil && len(answer.Results) > 0 {
			f.t.Errorf("Query shows quarantined values: %+v", answer.Results)
		}

		f.must(node.SetRetentionRule(f.t.Context(), retention.Rule{Pattern: "x", MaxAgeSeconds: 86400}))
		f.wantImport(f.request(0, 600, f.scrapes("500", 0, 0, 1, 2)), "0 too_old")
	})
}

func TestImport_LimitsOnlyLiveSeries(t *testing.T) {
	withImporter(t, validate.Limits{Metrics: 2}, func(f *importFixture) {
		three := func(from int64, values int) *dmtv1.ImportRequest {
			var series [][]byte
			for i := range int64(3) {
				series = append(series, f.scrapes(fmt.Sprint(from+i), from, 0, values)...)
			}
			return f.request(from, from+600, series)
		}
		f.wantImport(three(600, 1), "3")
		f.wantImport(three(0, 1), "3")

		for values := range 2 {
			_, err := f.Import(f.t.Context(), three(threeDays-1200, values))
			if stats := f.receiver.Node.Store().Stats(); connect.CodeOf(err) != connect.CodeFailedPrecondition || stats.Values != 6 || stats.Metrics != 0 {
				f.t.Errorf("Import beyond the limit = %v, leaving %d values and %d live metrics; want a refusal, 6 and 0", err, stats.Values, stats.Metrics)
			}
		}
	})
}

func TestImport_RefusesBadRequests(t *testing.T) {
	withImporter(t, validate.Limits{}, func(f *importFixture) {
		series := f.scrapes("200", 0, 0, 1)
		bucket := writetest.Sample(writetest.Labels("__name__", "x_bucket", "le", "1"), time.Now(), 1)
		for name, req := range map[string]*dmtv1.ImportRequest{
			"no span": {}, "half a bucket": f.request(5, 600, series), "junk": {To: 10, WriteRequest: []byte("junk")},
			"series of buckets": f.request(0, 600, [][]byte{bucket}),
		} {
			if _, err := f.Import(f.t.Context(), req); connect.CodeOf(err) != connect.CodeInvalidArgument {
				f.t.Errorf("Import with %s = %v, want invalid_argument", name, err)
			}
		}
		if _, err := f.Plan(f.t.Context(), &dmtv1.PlanImportRequest{Name: "x", To: 10, SeriesHashes: []byte{1}}); err == nil {
			f.t.Error("Plan with a partial hash succeeds")
		}

		f.mu.Lock()
		f.wantImport(f.request(0, 600, series), "another import is running0")
		f.mu.Unlock()

		var err error
		f.options.IgnoreRules, err = intake.ParseIgnoreRules([]string{"x"})
		f.must(err)
		if plan, err := f.Plan(f.t.Context(), &dmtv1.PlanImportRequest{Name: "x"}); plan.GetSkipped() == nil {
			f.t.Errorf("Plan of an ignored name = %v, %v; want it skipped", plan, err)
		}
	})
}

func TestImportPacer_FollowsTheSlowestMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own, other := &dmtv1.ImportLoadResponse{AppliedIndex: 9}, &dmtv1.ImportLoadResponse{}
		members := []raftfsm.Member{{ID: "a", Leader: true}, {ID: "b", Reachable: true}}
		var failure error
		p := importPacer{
			members: func() []raftfsm.Member { return members },
			ownLoad: func() *dmtv1.ImportLoadResponse { return own },
			loadAt:  func(context.Context, string) (*dmtv1.ImportLoadResponse, error) { return other, failure },
		}
		wantBusy := func(want string) {
			t.Helper()
			time.Sleep(loadInterval)
			if got, _, _ := strings.Cut(p.findBusyMember(t.Context()), " is "); got != want {
				t.Errorf("findBusyMember = %q, want %q", got, want)
			}
		}

		wantBusy("")
		wantBusy("member b") // it has not applied the entries of the previous survey
		other.AppliedIndex, other.Busy = 9, true
		wantBusy("member b")
		own.Busy, other.Busy = true, false
		wantBusy("the leader")
		own.Busy = false
		wantBusy("")
		failure = context.DeadlineExceeded
		wantBusy("member b")
		members[1].Reachable = false
		wantBusy("")
	})
}

func TestImport_StoresTheEdgesOfTheClassicForm(t *testing.T) {
	withImporter(t, validate.Limits{}, func(f *importFixture) {
		req := f.request(0, 600, f.scrapes("200", 0, 0, 1))
		layout := &dmtv1.ImportLayout{Span: &dmtv1.ImportSpan{To: req.To}}
		req.Series = []*dmtv1.ImportSeries{{Hash: api.HashSeries(`x{code="200"}`, "a"), Layouts: []*dmtv1.ImportLayout{layout}}}
		for _, layout.Edges = range [][]float64{{7, 7}, {math.NaN()}, {math.Inf(1)}} {
			if _, err := f.Import(f.t.Context(), req); connect.CodeOf(err) != connect.CodeInvalidArgument {
				f.t.Errorf("Import with the edges %v = %v, want invalid_argument", layout.Edges, err)
			}
		}

		layout.Edges = []float64{7}
		f.wantImport(req, "1")
		var got []float64
		f.must(f.receiver.Node.Store().BucketEdges(f.t.Context(), storage.Filter{}, func(_ storage.Series, edges []float64) { got = append(got, edges...) }))
		if !slices.Contains(got, 7) {
			f.t.Errorf("the edges are %v, want 7 among them", got)
		}
	})
}

func TestImport_ListsOnlyRunsThatTheCallerMayWrite(t *testing.T) {
	withImporter(t, validate.Limits{}, func(f *importFixture) {
		f.sendLive(f.scrapes("200", 0, 0, 1))
		f.receiver.CallerByName = func(string) *auth.Caller { return nil }
		req := &dmtv1.PlanImportRequest{Name: "x", To: 10, Series: []*dmtv1.SourceSeries{{Metric: `x{code="200"}`, Node: "a"}}}
		for _, req.Token = range []string{"", "other"} {
			isOther, err := f.matchOtherSeries(req)
			f.must(err)
			if runs, err := f.listRuns(f.t.Context(), req, "x", isOther); err != nil || (len(runs) > 0) != (req.Token == "") {
				f.t.Errorf("listRuns for the token %q = %v, %v", req.Token, runs, err)
			}
		}

		req.Name, req.Token = "y", ""
		if _, err := f.Plan(f.t.Context(), req); connect.CodeOf(err) != connect.CodeInvalidArgument {
			f.t.Errorf("Plan with a series of another name = %v, want invalid_argument", err)
		}
	})
}

func TestAwaitSilentStreams_LeavesTimeForASalvageAfterARestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		im := newTestReceiver(t, validate.Limits{}).NewImporter(remotewrite.Options{}, nil)
		end := time.Now().Add(-5 * time.Hour).Unix()

		for epoch, want := range map[string]bool{"": false, "19991220T100000Z-1a": false, "19991231T100000Z-1a": true} {
			runs := [][]replay.Run{{{Span: window.Span{From: end - 3600, To: end}}}}
			if err := im.awaitSilentStreams(t.Context(), "x", epoch, runs); err != nil || runs[0][0].MayContinue != want {
				t.Errorf("in the epoch %q, MayContinue = %v with the error %v, want %v", epoch, runs[0][0].MayContinue, err, want)
			}
		}
	})
}

func TestImport_AwaitsAnEvictedStream(t *testing.T) {
	withImporter(t, validate.Limits{Streams: 1}, func(f *importFixture) {
		f.sendLive(f.scrapes("200", 0, 0, 1))
		f.sendLive(f.scrapes("500", threeDays-120, 0, 1))
		f.wantImport(f.request(3600, 4200, f.scrapes("404", 3600, 0, 1)), "1")

		for metric, want := range map[string]bool{`x{code="200"}`: true, `x{code="404"}`: false} {
			plan, err := f.Plan(f.t.Context(), &dmtv1.PlanImportRequest{Name: "x", To: 10, Series: []*dmtv1.SourceSeries{{Metric: metric, Node: "a"}}})
			if runs := plan.GetRuns(); len(runs) == 0 || runs[0].MayContinue != want {
				f.t.Errorf("Plan of %s = %v, %v; want a run that may continue: %v", metric, runs, err, want)
			}
		}
	})
}

func TestAwaitSilentStreams_WaitsForOTLPOfAnyName(t *testing.T) {
	withImporter(t, validate.Limits{}, func(f *importFixture) {
		body := fmt.Appendf(nil, `{"resourceMetrics":[{"resource":{"attributes":[{"key":"host.name","value":{"stringValue":"n"}}]},
			"scopeMetrics":[{"metrics":[{"name":"x","exponentialHistogram":{"aggregationTemporality":2,
			"dataPoints":[{"timeUnixNano":%d,"count":1,"zeroCount":1}]}}]}]}]}`, f.began*int64(time.Second))
		points, report, err := OTLP(otlp.Options{}, f.receiver.Metrics).Decode(Payload{Body: body, JSON: true})
		f.must(err)
		f.must(f.receiver.commitPoints(f.t.Context(), "", points, nil, report))

		runs := [][]replay.Run{{{Span: window.Span{To: f.began}}}, {{Span: window.Span{To: f.began + 3600}}}}
		f.must(f.awaitSilentStreams(f.t.Context(), "other", "", runs))
		if !runs[0][0].MayContinue || runs[1][0].MayContinue {
			f.t.Errorf("MayContinue = %v at the stream's last point and %v later, want true and false", runs[0][0].MayContinue, runs[1][0].MayContinue)
		}
	})
}

// A stream that holds a jump cannot be evicted, but its next point brings all values since, like that of any other.
func TestImport_AwaitsAStreamThatHoldsAJump(t *testing.T) {
	withImporter(t, validate.Limits{}, func(f *importFixture) {
		f.sendLive(f.scrapes("200", 0, 1000, 1010, 51_010))
		if n := len(f.receiver.Node.Store().HoldingStreams(stream.HoldsForSilence)); n != 1 {
			f.t.Fatalf("%d streams hold a jump, want 1", n)
		}

		plan, err := f.Plan(f.t.Context(), &dmtv1.PlanImportRequest{Name: "x", To: 10, Series: []*dmtv1.SourceSeries{{Metric: `x{code="200"}`, Node: "a"}}})
		if runs := plan.GetRuns(); len(runs) == 0 || !runs[0].MayContinue {
			f.t.Errorf("Plan = %v, %v; want a run that may continue", runs, err)
		}
	})
}

func TestImport_AwaitsAnExpiredStream(t *testing.T) {
	withImporter(t, validate.Limits{}, func(f *importFixture) {
		f.began -= 2 * threeDays
		f.sendLive(f.scrapes("200", 0, 0, 1))
		f.must(f.receiver.evictStreams(f.t.Context(), f.receiver.Node.Store().EndedStreams(time.Now().UnixMilli(), 1)))

		plan, err := f.Plan(f.t.Context(), &dmtv1.PlanImportRequest{Name: "x", To: 10, Series: []*dmtv1.SourceSeries{{Metric: `x{code="200"}`, Node: "a"}}})
		if runs := plan.GetRuns(); len(runs) == 0 || !runs[0].MayContinue {
			f.t.Errorf("Plan = %v, %v; want a run that may continue", runs, err)
		}

		plan, err = f.Plan(f.t.Context(), &dmtv1.PlanImportRequest{Name: "x"})
		if got, want := plan.GetForgottenUntil(), nearTime(f.began+120).To; got != want {
			f.t.Errorf("ForgottenUntil = %d, %v; want %d", got, err, want)
		}
	})
}
