package receiver

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm"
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
func TestDelete_RemovesNamesFromTheList(t *testing.T) {
	runRestartingServer(t, func(t *testing.T, s *restartingServer) {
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
