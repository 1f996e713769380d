package receiver

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	dto "github.com/prometheus/client_model/go"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/ingest"
	"github.com/distributed-median-tracker/dmt/internal/server/peer"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// idleRun sends a seeded history of mostly idle histograms to a member, and records all that it can observe.
type idleRun struct {
	t             *testing.T
	random        *rand.Rand
	assemblyBytes int

	dir, backup string
	node        *raftfsm.Node
	leaders     [2]*Receiver // each keeps its memory while the other writes; the first one leads

	series  []idleSeries
	records []string
}

type idleSeries struct {
	labels []string
	count  uint64
	sum    float64
	start  time.Time
	calm   int // the series has an event about once in this many scrapes
}

func (r *idleRun) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *idleRun) record(facts ...any) {
	r.records = append(r.records, fmt.Sprintln(time.Now().Unix(), facts))
}

func (r *idleRun) start() {
	ready := time.Now().Add(30 * time.Second) // an election takes a random time
	pool := peer.NewPool(slog.New(slog.DiscardHandler), func(context.Context, string) (net.Conn, error) { return nil, net.ErrClosed })
	node, err := raftfsm.Open(raftfsm.Options{Dir: r.dir, Address: "127.0.0.1:1", Peers: pool, MinFreeDisk: -1, Tiers: window.ForeverTiers()})
	r.must(err)
	r.node = node
	pool.Attach(node)
	r.must(node.WaitReady(r.t.Context()))
	time.Sleep(time.Until(ready))

	for i := range r.leaders {
		rc := startReceiver(r.t, Config{
			Config:        ingest.Config{Node: node, Limiter: validate.NewLimiter(validate.Limits{})},
			AssemblyBytes: r.assemblyBytes, CallerByName: func(string) *auth.Caller { return nil },
			RecordOutcomes: func(tally *outcome.Tally) {
				for _, s := range tally.Summaries() {
					r.record(s.Reason.Code, s.Points, s.Values, s.Example)
				}
			},
		})
		rc.Close() // the background loops work in the order of maps
		rc.RemoteWriteHandler(remotewrite.Options{})
		r.leaders[i] = rc
	}
}

func (r *idleRun) disturb() {
	ctx := r.t.Context()
	switch r.random.IntN(100) {
	case 0:
		r.node.Kill()
		r.backup = testenv.MemoryDir(r.t)
		r.must(os.CopyFS(r.backup, os.DirFS(r.dir)))
		r.start()
	case 1:
		if r.backup != "" {
			r.node.Kill()
			r.dir, r.backup = r.backup, ""
			r.start()
		}
	case 2, 3:
		_, err := r.node.Delete(ctx, raftfsm.Delete{Metric: "lat{*}", Nodes: []string{"n0"}[:r.random.IntN(2)], Span: window.All()})
		r.record("delete", err)
	case 4:
		r.must(r.leaders[1].evictStreams(ctx, r.node.Store().EndedStreams(time.Now().Add(time.Hour).UnixMilli(), math.MaxInt16)))
	case 5, 6, 7, 8:
		slices.Reverse(r.leaders[:])
	case 9, 10:
		time.Sleep(3 * time.Minute)
	}
}

func (s *idleSeries) appendHistogram(b []byte, at time.Time) []byte {
	return writetest.Histogram(b, at, &dto.Histogram{
		SampleCount: &s.count, SampleSum: &s.sum,
		PositiveSpan: []*dto.BucketSpan{{Length: new(uint32(1))}}, PositiveDelta: []int64{int64(s.count)},
	})
}

func (s *idleSeries) scrape(random *rand.Rand, replica string) []byte {
	b := writetest.Labels(append(slices.Clip(s.labels), "__replica__", replica)...)
	at := time.Now()
	set := func(count uint64) { s.count, s.sum = count, 0.75*float64(count) }

	switch random.IntN(10 * s.calm) {
	case 0:
		set(s.count + 3)
	case 1:
		set(s.count + 1e6)
	case 2:
		set(s.count / 2)
	case 3:
		s.sum++
	case 4:
		s.start = at.Add(-time.Second)
	case 5:
		at = at.Add(-time.Duration(random.IntN(40)) * 15 * time.Second)
	case 6:
		return writetest.Sample(b, at, math.Float64frombits(0x7ff0000000000002))
	case 7, 8: // a backlog, or a second process
		b = s.appendHistogram(b, at.Add(-time.Duration(random.IntN(2))*5*time.Second))
		set(2*s.count + 1)
	case 9: // a second process shows itself once
		defer set(s.count)
		set(s.count + 5)
	}
	return writetest.CreatedV2(s.appendHistogram(b, at), s.start)
}

func (r *idleRun) scrape() {
	ctx, rc, store := r.t.Context(), r.leaders[0], r.node.Store()
	replica := fmt.Sprint(r.random.IntN(5) / 4)
	var list [][]byte
	for _, i := range r.random.Perm(len(r.series)) {
		list = append(list, r.series[i].scrape(r.random, replica))
	}
	req := &dmtv1.PeerExportRequest{Protocol: remoteWriteV2ProtocolName, Body: writetest.RequestV2(list...)}
	if r.random.IntN(30) == 0 {
		req.Token = "revoked"
	}
	res, err := rc.commitPayload(ctx, req)
	r.must(err)
	r.record(string(res.GetBody()))

	decoded, err := remotewrite.DecodeV2(req.Body, remotewrite.Options{})
	r.must(err)
	for _, p := range decoded.Points {
		marks, err := store.CurrentMarks(ctx, []storage.MarkKey{p.Stream.Key})
		r.must(err)
		needed := store.NeededReports([]storage.SeriesReport{{Metric: string(p.Metric), Node: p.Node, At: time.Now().Unix() + 60}})
		r.record(p.Metric, p.Node, marks[0].Before, len(needed), rc.monitor.ScrapedUntil(sourceOf(&p), p.At-int64(3*time.Minute)))
	}

	a, err := store.Query(ctx, window.Query{Metric: "lat{*}", Span: window.All(), ByNode: true, Quantiles: []float64{0.5}})
	r.record("query", a.Count(), a.Span, err)
}

func TestIdlePoints_SkippingChangesNothing(t *testing.T) {
	t.Parallel()
	run := func(seed uint64, assemblyBytes int) []string {
		r := idleRun{random: rand.New(rand.NewPCG(seed, 0)), assemblyBytes: assemblyBytes}
		for i := range 30 {
			labels := []string{"__name__", "lat", "instance", fmt.Sprint("n", i%10), "route", fmt.Sprint(r.random.Uint32())}
			r.series = append(r.series, idleSeries{labels: labels, start: time.Unix(0, 0), calm: 3 << r.random.IntN(5)})
		}

		synctest.Test(t, func(t *testing.T) {
			r.t, r.dir = t, testenv.MemoryDir(t)
			r.start()
			defer func() { r.node.Kill() }()
			for range 200 {
				time.Sleep(15 * time.Second)
				r.disturb()
				r.scrape()
			}
		})
		slices.Sort(r.records)
		return r.records
	}

	first := testenv.Seed(t)
	for i := range uint64(testenv.Rounds(1, 2)) {
		got, want := run(first+i, 0), run(first+i, 1) // a byte holds no series
		for k := range min(len(got), len(want)) {
			if got[k] != want[k] {
				t.Fatalf("seed %d: with skipping\n%swithout\n%s", first+i, got[k], want[k])
			}
		}
		if len(got) != len(want) {
			t.Fatalf("seed %d: %d records with skipping, %d without", first+i, len(got), len(want))
		}
	}
}

func TestIdlePoints_AreSkippedUntilTheTableExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc := newTestReceiver(t, validate.Limits{})
		s := idleSeries{count: 4000, sum: 3000} // a smaller first point would be held
		send := func(ahead time.Duration) (isSkipped bool) {
			time.Sleep(15 * time.Second)
			body := writetest.Request(s.appendHistogram(writetest.Labels("__name__", "lat"), time.Now().Add(ahead)))
			r, err := remotewrite.DecodeV1(body, remotewrite.Options{Table: &rc.seriesTable})
			if err != nil {
				t.Fatal(err)
			}

			u := streamUpdate{points: r.Points, outcomes: make([]pointOutcome, 1)}
			isSkipped = u.prepareIdleBatch(rc, &validate.Validator{Tiers: window.ForeverTiers()}, time.Now())
			if err := rc.commitPoints(t.Context(), "", r.Points, nil, &remoteWriteReport{Report: r.Report}); err != nil {
				t.Fatal(err)
			}
			return isSkipped
		}

		const ahead = window.MaxFuture
		time.Sleep(seriesTableLifetime - 80*time.Second)
		got := []bool{send(ahead), send(ahead), send(ahead), send(ahead + time.Second), send(ahead), send(ahead)}
		if want := []bool{false, false, true, false, true, false}; !slices.Equal(got, want) {
			t.Errorf("skipped points = %v, want %v", got, want)
		}

		// Scrapes that the monitor has forgotten are recovered from the checkpoint.
		send(ahead)
		before := send(ahead)
		rc.monitor = stream.Monitor{}
		if after := send(ahead); !before || after {
			t.Errorf("skipped with and without known scrapes = %v, %v, want true, false", before, after)
		}
	})
}

func TestIdlePoints_ReportNoExpiredTime(t *testing.T) {
	v := &validate.Validator{Tiers: window.ForeverTiers(), OldestStart: 60}
	for at, want := range map[time.Duration]int{time.Minute: 0, time.Minute + 1: 1} {
		if got := appendReport(nil, v, &intake.Point{Point: stream.Point{At: int64(at)}}); len(got) != want {
			t.Errorf("appendReport at %v = %v, want %d reports", at, got, want)
		}
	}
}

func TestIdlePoints_AreNotLearnedFromAnotherPoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc := newTestReceiver(t, validate.Limits{})
		old, grown := idleSeries{count: 4000, sum: 3000}, idleSeries{count: 4004, sum: 3003}
		of := func(replica string) []byte { return writetest.Labels("__name__", "lat", "__replica__", replica) }
		send := func(series ...[]byte) *remotewrite.Report {
			r, err := remotewrite.DecodeV1(writetest.Request(series...), remotewrite.Options{Table: &rc.seriesTable})
			if err == nil {
				err = rc.commitPoints(t.Context(), "", r.Points, nil, &remoteWriteReport{Report: r.Report})
			}
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(20 * time.Second)
			return r.Report
		}

		// Replica b is superseded beside an idle point of a, and then takes over.
		send(old.appendHistogram(of("a"), time.Now()), old.appendHistogram(of("b"), time.Now()))
		send(grown.appendHistogram(of("b"), time.Now()), old.appendHistogram(of("a"), time.Now()))
		if got := send(grown.appendHistogram(of("b"), time.Now())).Verdicts; got[stream.Counted] != 1 {
			t.Errorf("verdicts = %v, want one counted point", got)
		}
	})
}
