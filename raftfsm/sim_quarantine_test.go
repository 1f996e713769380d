package raftfsm

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// simQuarantined is a metric that receives the same values as "m". Parts of it are quarantined and
// released continuously; once all are released, the two must be equal.
const simQuarantined = "aside"

// quarantine repeatedly quarantines or releases random nodes and spans of simQuarantined, at random
// members. Sometimes it targets simDeleted instead.
func (s *sim) quarantine(rnd *rand.Rand, stop <-chan struct{}) {
	nodes := []string{"own0-*", "own[12]-*", "twin?-[0-2]", "all1", "all*", "own2-1"}
	for s.rest(rnd, simDeleteGap, stop) {
		q := Quarantine{Delete: Delete{Metric: simQuarantined}, Release: rnd.IntN(2) == 0, Reason: "sim"}
		if rnd.IntN(4) > 0 {
			q.Nodes = []string{nodes[rnd.IntN(len(nodes))]}
		}
		if rnd.IntN(2) == 0 {
			from := simFirst + 10*rnd.Int64N(60)
			q.Span = window.Span{From: from, To: from + 10 + 10*rnd.Int64N(200)}
		}
		if rnd.IntN(4) == 0 {
			q.Metric, q.Nodes = simDeleted, []string{fmt.Sprintf("node%d", rnd.IntN(5))}
		}
		n := s.randomNode(rnd)
		if n == nil {
			continue
		}
		ctx, cancel := context.WithTimeout(context.Background(), s.scale(time.Second))
		if _, err := n.Quarantine(ctx, q); err == nil {
			s.quarantines.Add(1)
		} else if !simWriteMayFail(err) {
			s.fail("quarantine at %s: %w", n.ID(), err)
		}
		cancel()
	}
}

// releaseAll releases all quarantines of simQuarantined.
func (s *sim) releaseAll(deadline time.Time) {
	for !s.failed() {
		for _, m := range s.members() {
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			_, err := m.running().Quarantine(ctx, Quarantine{Delete: Delete{Metric: simQuarantined}, Release: true})
			cancel()
			if err == nil {
				return
			}
			if time.Now().After(deadline) || !s.net.sleep(20*time.Millisecond) {
				s.fail("the last release: %w", err)
				return
			}
		}
	}
}

// simReleased checks that no row is quarantined, and that simQuarantined has the same rows and
// counters as "m".
func simReleased(db *storage.DB) error {
	rows := map[window.Metric]map[simRow]string{"m": {}, simQuarantined: {}}
	_, err := db.Walk(context.Background(), func(r storage.Row) error {
		if r.Quarantined {
			return fmt.Errorf("%s of %s at %d is still quarantined", r.Metric, r.Node, r.Bucket.Start)
		}
		if of := rows[r.Metric]; of != nil {
			of[simRow{r.Node, r.Bucket.Start}] = string(r.Sketch)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if !maps.Equal(rows["m"], rows[simQuarantined]) {
		return fmt.Errorf("after all is released there are %d rows, of %d", len(rows[simQuarantined]), len(rows["m"]))
	}
	counters := make(map[window.Metric]map[storage.NodeInfo]bool)
	for metric := range rows {
		counters[metric] = make(map[storage.NodeInfo]bool)
		nodes, _, err := db.Nodes(context.Background(), metric, federation.Grid{})
		if err != nil {
			return err
		}
		for _, n := range nodes {
			counters[metric][n] = true
		}
	}
	if !maps.Equal(counters["m"], counters[simQuarantined]) {
		return fmt.Errorf("after all is released the nodes are %v, want %v", counters[simQuarantined], counters["m"])
	}
	return nil
}
