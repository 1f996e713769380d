package receiver

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// The values of a waiting scrape must neither count after their delete, nor return with the next scrape.
func TestDelete_CoversWaitingScrapes(t *testing.T) {
	for _, hasFullDisk := range []bool{false, true} {
		t.Run(fmt.Sprint("full disk ", hasFullDisk), func(t *testing.T) {
			runRestartingServer(t, func(t *testing.T, s *restartingServer) {
				s.send(classicParts("a", time.Now(), "2=5 +Inf=5"))
				s.hasFullDisk = hasFullDisk
				s.restart()
				time.Sleep(5 * time.Second)
				if _, err := s.Node.Delete(t.Context(), raftfsm.Delete{Metric: "lat"}); err != nil {
					t.Fatal(err)
				}

				s.hasFullDisk = false
				s.restart()
				time.Sleep(15 * time.Second)
				s.send(classicParts("a", time.Now(), "1=0 2=7 +Inf=7 sum=9"))
				s.wantCount("lat", window.Span{}, 2)
			})
		})
	}
}

// One deleted label set waits behind an older sibling without a checkpoint, and another has already been committed.
// A member of the previous release may run the next compaction, which writes no base.
func TestDelete_RemovesNamesFromTheListBelowFormat11(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &restartingServer{t: t, dir: t.TempDir(), holdsUpgrade: true}
		s.restart()
		s.send(classicParts("c", time.Now(), "+Inf=1", "user", "secret-done"))
		time.Sleep(15 * time.Second)
		s.send(classicParts("b", time.Now().Add(-time.Second), "1=1", "user", "public"))
		s.send(classicParts("b", time.Now(), "+Inf=1", "user", "secret-waiting"))

		began := time.Now()
		if _, err := s.Node.Delete(t.Context(), raftfsm.Delete{Metric: `lat{user=~"secret.*"}`}); err != nil {
			t.Fatal(err)
		}
		if waited := time.Since(began); waited > 5*time.Second {
			t.Errorf("Delete has waited %v of fake time, want no wait for the sibling", waited)
		}
		if list := s.listBytes(); bytes.Contains(list, []byte("secret")) || !bytes.Contains(list, []byte("public")) {
			t.Errorf("the list is %q, want only the label set that was not deleted", list)
		}
	})
}

// delete deletes all values of a selector.
func (s *restartingServer) delete(selector window.Metric) {
	s.t.Helper()
	if _, err := s.Node.Delete(s.t.Context(), raftfsm.Delete{Metric: selector}); err != nil {
		s.t.Fatal(err)
	}
}

// wantSweep erases the unused names, and checks the result.
func (s *restartingServer) wantSweep(labelSets, nodes, written int) {
	s.t.Helper()
	got, err := s.Node.PreparePurge(s.t.Context(), s.ListWaiting)
	want := raftfsm.Erasure{Index: got.Index, LabelSets: labelSets, Nodes: nodes, Kept: storage.KeptNames{Written: written}}
	if err != nil || got != want {
		s.t.Errorf("PreparePurge = %+v, %v, want %+v", got, err, want)
	}
}

// The list only grows, by an item that keeps the next leader from restoring the discarded scrape.
func TestDelete_LogsOnlyItsChanges(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		s.send(classicParts("a", time.Now(), "2=5"))
		for i := range 100 {
			s.send(classicParts("b", time.Now(), "2=5", "user", fmt.Sprint(i)))
		}

		before := s.listBytes()
		s.delete(`lat{only}`)
		if added, ok := bytes.CutPrefix(s.listBytes(), before); !ok || len(added) == 0 || len(added) > 4 {
			t.Errorf("the list keeps its %d bytes: %v, and has %d others; want one further item", len(before), ok, len(added))
		}
		if got := len(s.decodeList(s.Node.Store().PendingRecords()).Histograms()); got != 100 {
			t.Errorf("%d histograms wait in the list, want the 100 others", got)
		}
	})
}

// A deleted histogram sends a split scrape without new values. Its names stay while that waits, and then leave the list.
func TestSweep_KeepsTheNamesOfAWaitingScrape(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		send := func(text string) { s.send(classicParts("secret-1", time.Now(), text, "user", "secret")) }
		send("1=1 +Inf=1")
		time.Sleep(15 * time.Second)
		s.delete(`lat{user="secret"}`)

		send("1=1")
		s.wantSweep(0, 0, 2)

		time.Sleep(3 * time.Minute)
		s.wantSweep(1, 1, 0)
		if list := s.listBytes(); bytes.Contains(list, []byte("secret")) {
			t.Errorf("the list is %q, want no erased name", list)
		}

		// The erased names count as kept if they return, unlike those of a new histogram.
		send("1=1")
		s.send(classicParts("new", time.Now(), "1=1", "user", "new"))
		s.wantSweep(0, 0, 2)
	})
}

func TestListWaiting_HasTheSeriesOfHeldValues(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		at := time.Now().Add(-time.Minute)
		for i, total := range []uint64{1000, 1010, 51_010} {
			s.send(nativeSeries(at.Add(time.Duration(i)*15*time.Second), total))
		}

		got, err := s.ListWaiting(t.Context())
		if want := []storage.WaitingSeries{{Metric: "nat", Node: "b", HasCheckpoint: true}}; err != nil || !slices.Equal(got, want) {
			t.Errorf("ListWaiting = %+v, %v, want %+v", got, err, want)
		}
	})
}

// A scrape that a delete does not select keeps waiting for its total.
func TestDelete_SparesOtherScrapes(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		at := time.Now().Truncate(10 * time.Second)
		span := bucketOf(at)
		s.send(classicParts("a", at, "2=5"))

		for _, d := range []raftfsm.Delete{
			{Metric: "other"},
			{Metric: "lat", Nodes: []string{"b"}},
			{Metric: "lat", Span: window.Span{From: span.From - 10, To: span.From}},
			{Metric: "lat", Span: window.Span{From: span.To, To: span.To + 10}},
		} {
			if _, err := s.Node.Delete(t.Context(), d); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := s.Node.PlanDelete(t.Context(), raftfsm.Delete{Metric: "lat"}); err != nil {
			t.Fatal(err)
		}

		s.send(classicParts("a", at, "1=0 +Inf=5 sum=7"))
		s.wantCount("lat", span, 5)
	})
}

func TestQuarantine_CoversWaitingScrapes(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
		s.send(classicParts("a", time.Now(), "2=5 +Inf=5"))
		q := raftfsm.Quarantine{Delete: raftfsm.Delete{Metric: "lat", Nodes: []string{"a"}}}
		if _, err := s.Node.Quarantine(t.Context(), q); err != nil {
			t.Fatal(err)
		}
		s.restart()
		s.wantCount("lat", window.Span{}, 0)

		q.Release = true
		if _, err := s.Node.Quarantine(t.Context(), q); err != nil {
			t.Fatal(err)
		}
		s.wantCount("lat", window.Span{}, 5)
	})
}
