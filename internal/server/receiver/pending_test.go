package receiver

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/klauspost/compress/snappy"

	"github.com/distributed-median-tracker/dmt/internal/server/ingest"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// restartingServer is a single server that receives the classic histogram lat, and can be killed.
type restartingServer struct {
	*Receiver
	t       *testing.T
	dir     string
	handler http.Handler

	// These settings apply from the next start.
	hasFullDisk   bool
	holdsUpgrade  bool
	assemblyBytes int
	decoding      remotewrite.Options
}

// runRestartingServer calls test with a server that has the baseline 0 of the node a.
func runRestartingServer(t *testing.T, test func(*testing.T, *restartingServer)) {
	synctest.Test(t, func(t *testing.T) {
		s := &restartingServer{t: t, dir: t.TempDir()}
		s.restart()
		s.send(classicParts("a", time.Now(), "1=0 2=0 +Inf=0 sum=0 count=0"))
		time.Sleep(15 * time.Second)
		test(t, s)
	})
}

// restart kills the server, if it runs, and starts it.
func (s *restartingServer) restart() {
	if s.Receiver != nil {
		s.Node.Kill()
		s.Close()
	}

	node, f := nodetest.Open(s.t, func(o *raftfsm.Options) {
		o.Dir = s.dir
		o.HoldUpgrade = s.holdsUpgrade
		if s.hasFullDisk {
			o.MinFreeDisk = 1 << 60
		}
	})
	cfg := ingest.Config{Node: node, Forwarder: f, Limiter: validate.NewLimiter(validate.Limits{})}
	s.Receiver = startReceiver(s.t, Config{Config: cfg, AssemblyBytes: s.assemblyBytes})
	s.handler = s.RemoteWriteHandler(s.decoding)
}

// classicParts parses words like "+Inf=3", "2=1" and "sum=5" as series of lat. The labels come in pairs.
func classicParts(node string, at time.Time, text string, labels ...string) (series [][]byte) {
	for word := range strings.FieldsSeq(text) {
		part, number, _ := strings.Cut(word, "=")
		name := []string{"__name__", "lat_bucket", "le", part}
		if part == "sum" || part == "count" {
			name = []string{"__name__", "lat_" + part}
		}

		var value float64
		_, _ = fmt.Sscan(number, &value) // a typo gives 0, and fails the test
		series = append(series, writetest.Sample(writetest.Labels(append(append(name, "instance", node), labels...)...), at, value))
	}
	return series
}

func (s *restartingServer) wantStatus(status int, series [][]byte) {
	s.t.Helper()
	if w := postRemoteWrite(s.t, s.handler, messageTypeV1, series...); w.Code != status {
		s.t.Fatalf("POST = %d %s, want %d", w.Code, w.Body, status)
	}
}

func (s *restartingServer) send(series [][]byte) {
	s.t.Helper()
	s.wantStatus(http.StatusNoContent, series)
}

// wantCount waits until every scrape has timed out, and checks the number of values in a span.
func (s *restartingServer) wantCount(metric window.Metric, span window.Span, want uint64) {
	s.t.Helper()
	time.Sleep(3 * time.Minute)
	a, err := s.Node.Query(s.t.Context(), window.Query{Metric: metric, Span: span})
	if err != nil && !errors.Is(err, window.ErrUnknownMetric) || a.Count() != want {
		s.t.Errorf("Query(%s, %v) = %d values, %v, want %d", metric, span, a.Count(), err, want)
	}
}

// listBytes returns the decompressed items of the pending list.
func (s *restartingServer) listBytes() (all []byte) {
	for _, r := range s.Node.Store().PendingRecords() {
		items, err := snappy.Decode(nil, r.Data[1:])
		if err != nil {
			s.t.Fatal(err)
		}
		all = append(all, items...)
	}
	return all
}

// bucketOf returns the bucket that receives the values of a scrape.
func bucketOf(at time.Time) window.Span {
	from := window.TenSeconds.Floor(at.Add(-1).Unix())
	return window.Span{From: from, To: from + 10}
}

// Each part of a final scrape goes to another process. The values must count in the bucket of the scrape, with their sum.
func TestPending_SurvivesAKillAfterEachRequest(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		at := time.Now()
		for i, part := range []string{"sum=7.5 count=5", "+Inf=5", "1=0", "2=5"} {
			s.restart()
			s.send(classicParts("a", at, part))
			if i == 1 { // the list must also return from the state file
				if err := s.Node.Snapshot(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(time.Duration(3-i) * 11 * time.Second)
		}
		s.restart()

		s.wantCount("lat", bucketOf(at), 5)
		wantMetrics(t, s.Receiver, `dmt_remote_write_assembly_total{event="complete"} 1`)
		s.restart()
		s.wantCount("lat", window.Span{}, 5)
	})
}

func TestPending_RejectedRequestIsDurableToo(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		s.wantStatus(http.StatusBadRequest, append(classicParts("a", time.Now(), "+Inf=5"), classicParts("b", time.Now().Add(time.Hour), "+Inf=1")...))
		s.restart()
		s.wantCount("lat", window.Span{}, 5)
	})
}

func TestPending_OnlyWaitingHistogramsCostARecord(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		before := s.listBytes()
		s.send(classicParts("a", time.Now(), "1=0 2=5 +Inf=5 sum=7 count=5"))
		s.send([][]byte{
			writetest.Sample(writetest.Labels("__name__", "summary_sum", "instance", "a"), time.Now(), 1),
			writetest.Sample(writetest.Labels("__name__", "summary_count", "instance", "a"), time.Now(), 1),
		})
		s.wantCount("lat", window.Span{}, 5)
		if after := s.listBytes(); !bytes.Equal(after, before) {
			t.Errorf("a whole scrape and a summary have changed the list from %x to %x", before, after)
		}

		time.Sleep(maxListAge)
		if left := s.listBytes(); len(left) > 0 {
			t.Errorf("the list of an idle leader is %x, want it empty", left)
		}
	})
}

// Scrapes of ever new histograms never complete, until the input is many times the bound of the list.
func TestPending_StaysBoundedIfNoScrapeCompletes(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		s.assemblyBytes = 2 << 20
		s.restart()

		const perRequest = 300
		padding := strings.Repeat("x", 200)
		labels := []string{"a", padding, "b", padding, "c", padding, "d", padding}
		largest, rejections := 0, 0
		for accepted := 0; accepted*perRequest*4*len(padding) < 2*minTailBytes; {
			var series [][]byte
			for i := range perRequest {
				series = append(series, classicParts(fmt.Sprint(accepted, "-", i), time.Now(), "1=1", labels...)...)
			}

			if postRemoteWrite(t, s.handler, messageTypeV1, series...).Code == http.StatusNoContent {
				accepted++
			} else {
				rejections++
				s.waitForTimeouts()
			}
			largest = max(largest, len(s.listBytes()))
		}

		if limit := minTailBytes + s.assemblyBytes; largest > limit || rejections == 0 {
			t.Errorf("the list has reached %d bytes with %d rejections, want at most %d, and some", largest, rejections, limit)
		}
	})
}

// waitForTimeouts discards the incomplete scrapes now, so that the list is not replaced for its age.
func (s *restartingServer) waitForTimeouts() {
	session := s.pending.session.Load()
	session.MarkOverdue(func(*assembly.Series) bool { return true }, window.Span{From: window.MinTime, To: window.MaxTime})
	time.Sleep(2 * assemblyInterval)
}

// A leader with less memory than its predecessor must still accept the rest of the acknowledged scrapes.
func TestPending_CompletesScrapesBeyondTheMemoryLimit(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		at := time.Now()
		s.send(classicParts("a", at, "1=0 2=5"))
		s.assemblyBytes = 1
		s.restart()
		s.send(classicParts("a", at, "+Inf=5 sum=7"))
		s.wantCount("lat", bucketOf(at), 5)
	})
}

// The total of a scrape is rejected for longer than a scrape waits.
func TestPending_FullDiskAcceptsNoSampleAndEndsNoWait(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		at := time.Now()
		s.send(classicParts("a", at, "2=5"))
		s.hasFullDisk = true
		s.restart()
		time.Sleep(5 * time.Minute)
		s.wantStatus(http.StatusServiceUnavailable, classicParts("a", at, "1=0"))
		wantMetrics(t, s.Receiver, `dmt_remote_write_assembly_total{event="incomplete"} 0`)

		s.hasFullDisk = false
		s.restart()
		s.send(classicParts("a", at, "1=0 +Inf=5 sum=7"))
		s.wantCount("lat", bucketOf(at), 5)
	})
}

func TestPending_RestoredHistogramFollowsNewMergeRules(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		s.send(classicParts("b", time.Now(), "+Inf=0", "pod", "p"))
		s.decoding.MergeRules = mustParseMergeRules(t, "lat:pod")
		s.restart()
		time.Sleep(5 * time.Second)
		s.send(classicParts("b", time.Now(), "+Inf=5", "pod", "p"))
		s.wantCount("lat", window.Span{}, 5)
	})
}

func mustParseMergeRules(t *testing.T, rule string) intake.MergeRules {
	rules, err := intake.ParseMergeRules([]string{rule})
	if err != nil {
		t.Fatal(err)
	}
	return rules
}

func TestPending_EarlierSessionIsNotAcknowledged(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		earlier := s.pending.session.Swap(nil)
		if _, err := s.leadingSession(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := s.syncPending(t.Context(), earlier, false); !errors.Is(err, rpcerr.ErrNotLeader) {
			t.Errorf("syncPending(earlier session) = %v, want ErrNotLeader", err)
		}

		r, err := remotewrite.DecodeV1(writetest.Request(classicParts("a", time.Now(), "1=1")...), remotewrite.Options{Assembler: &earlier.Assembler})
		if err != nil {
			t.Fatal(err)
		}
		err = s.commitRemoteWrite(t.Context(), "", nil, &remoteWriteReport{Report: r.Report, classicSamples: r.Classic, session: earlier})
		if !errors.Is(err, rpcerr.ErrNotLeader) {
			t.Errorf("commitRemoteWrite(decoded in an earlier session) = %v, want ErrNotLeader", err)
		}
	})
}

// The samples of a failed write count as logged, and their retry changes nothing. Only a base can bring them.
func TestPending_FailedWriteIsFollowedByABase(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		session, at := s.pending.session.Load(), time.Now()
		r, err := remotewrite.DecodeV1(writetest.Request(classicParts("a", at, "+Inf=5")...), remotewrite.Options{})
		if err != nil {
			t.Fatal(err)
		}

		synctest.Wait()
		session.Finish(session.Add(r.Classic, assembly.Stored{}, at), false)
		session.term++
		if err := s.syncPending(t.Context(), session, false); err == nil {
			t.Fatal("syncPending in a wrong term = nil, want an error")
		}
		session.term--

		s.send(classicParts("a", at, "+Inf=5"))
		s.restart()
		s.wantCount("lat", bucketOf(at), 5)
	})
}

func TestPending_UnreadableRecordBlocksNoWrites(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		if err := s.Node.AppendPending(t.Context(), s.pending.session.Load().term, storage.PendingRecord{Data: []byte{0xff}}); err != nil {
			t.Fatal(err)
		}
		s.restart()
		s.send(classicParts("a", time.Now(), "+Inf=5"))
		s.restart()
		s.wantCount("lat", window.Span{}, 5)
	})
}
