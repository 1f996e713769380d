package raftfsm

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The retired pods ran hours before the simulation, so each member moves them to its archive after a
// flush of its own. Late values, deletes and quarantines recall them. Each pod has a label set, and
// a node in a group of its own. A recalled group makes the next pass worth its cost.
const (
	simRetired    = "retired"
	simPods       = 18
	simRetiredGap = 700 * time.Millisecond

	// nodesPerGroup nodes are archived together.
	nodesPerGroup = 64
)

// simPast is the time at which the retired pods began.
var simPast = simFirst - 3*3600

func simPodNode(pod int) string { return crowdNode((pod + 1) * nodesPerGroup) }

func simPodMetric(pod int) window.Metric {
	return window.Metric(fmt.Sprintf(`%s{pod="%d"}`, simRetired, pod))
}

// The pods have roles, so that the expected counts do not depend on when an unacknowledged attempt
// takes effect.
func simPodIsQuarantined(pod int) bool { return pod%3 == 0 }
func simPodReturns(pod int) bool       { return pod < 4 }
func simPodIsPurged(pod int) bool      { return pod >= simPods-3 }

// simRetirement is the state of the one client of the retired pods.
type simRetirement struct {
	seq            uint64 // of the last batch
	late, returned [simPods]uint64
	purged         [simPods]bool

	recalls       atomic.Int64 // applied batches of entries that shrank an archive
	unequalChecks atomic.Int64 // hashes compared between members with different archives
}

func crowdNode(i int) string { return fmt.Sprint("crowd", i) }

// crowd returns reports of so many past nodes that a file gets an archive. They cost much less than
// as many label sets.
func crowd(at int64) []storage.Marked {
	var reports []storage.SeriesReport
	for i := range (simPods + 2) * nodesPerGroup {
		reports = append(reports, storage.SeriesReport{Metric: "crowd", Node: crowdNode(i), At: at})
	}
	return []storage.Marked{{Reports: reports}}
}

func oneValue(metric window.Metric, node string, start int64) storage.Delta {
	s := sketch.New(7)
	s.AddInt(1)
	encoded, _ := s.AppendBinary(nil) // never fails
	return storage.Delta{Metric: string(metric), Node: node, Start: start, Sketch: encoded, Count: 1}
}

// retirePods creates the pods, and ensures that a member archives and recalls one before any fault.
func (s *sim) retirePods() {
	s.commit("report the crowd", func(ctx context.Context, n *Node) error {
		_, err := n.IngestMarked(ctx, crowd(simPast))
		return err
	})

	var deltas []storage.Delta
	for pod := range simPods {
		deltas = append(deltas, oneValue(simPodMetric(pod), simPodNode(pod), simPast))
		s.retired.late[pod]++
	}
	s.sendToPods(deltas...)
	if !s.converge() {
		return
	}

	first := s.members()[0]
	s.stop(first) // archives whatever is idle
	s.start(first)
	if !s.ready() {
		return
	}
	if got := first.running().Store().Stats(); got.ArchivedMetrics < simPods || got.ArchivedNodes < simPods*nodesPerGroup {
		s.fail("%d label sets and %d nodes are archived, want those of all retired pods", got.ArchivedMetrics, got.ArchivedNodes)
	}

	s.sendLateValue(0)
	if s.converge() && s.retired.recalls.Load() == 0 {
		s.fail("no member has recalled a retired pod for its late value")
	}
}

// commit retries an idempotent write at all members until one acknowledges it.
func (s *sim) commit(goal string, write func(context.Context, *Node) error) {
	s.retry(goal, func(context.Context) error { return s.tryMembers(write) })
}

// sendToPods commits a batch. It adds a backfill of a new series, hours after simPast. Without one,
// the members would keep the late values in their census, and so in memory, for an hour.
func (s *sim) sendToPods(deltas ...storage.Delta) {
	s.retired.seq++
	seq := s.retired.seq
	backfill := oneValue(window.Metric(fmt.Sprintf(`backfill{seq="%d"}`, seq)), "n", simFirst-10)
	b := storage.Batch{Producer: storage.ProducerID{1, 8}, Seq: seq, SeenMs: 1 << 50, Hash: seq, Deltas: append(deltas, backfill)}

	s.commit("write to a retired pod", func(ctx context.Context, n *Node) error {
		outs, err := n.Ingest(ctx, []storage.Batch{b})
		if err == nil && outs[0].Status != storage.Applied && outs[0].Status != storage.Duplicate {
			s.fail("batch %d of the retired pods got the response %v", seq, outs[0].Status)
		}
		return err
	})
}

// nextLateStart returns a bucket after those of all late values so far.
func (r *simRetirement) nextLateStart() int64 { return simPast + 10*int64(r.seq+1) }

func (s *sim) sendLateValue(pod int) {
	s.sendToPods(oneValue(simPodMetric(pod), simPodNode(pod), s.retired.nextLateStart()))
	s.retired.late[pod]++
}

// disturbPods repeatedly changes a random retired pod, and reads all of them at a random member.
func (s *sim) disturbPods(rnd *rand.Rand, stop <-chan struct{}) {
	for s.rest(rnd, simRetiredGap, stop) {
		s.disturbPod(rnd, rnd.IntN(simPods))

		n := s.randomNode(rnd)
		if n == nil || s.failed() {
			continue
		}
		if err := s.retired.checkCounts(n, simPodIsQuarantined, 300*time.Millisecond); err != nil && !simMayFail(err) {
			s.fail("read of the retired pods at %s: %w", n.ID(), err)
		}
	}
}

func (s *sim) disturbPod(rnd *rand.Rand, pod int) {
	r := &s.retired
	d := Delete{Metric: simPodMetric(pod)}
	if rnd.IntN(2) == 0 {
		d = Delete{Metric: simRetired + "{*}", Nodes: []string{simPodNode(pod)}}
	}

	switch kind := rnd.IntN(4); {
	case r.purged[pod]:
	case kind == 0 && simPodReturns(pod):
		s.sendToPods(oneValue(simPodMetric(pod), simPodNode(pod), simFirst))
		r.returned[pod]++

	case kind == 1:
		r.late[pod] = 0
		r.purged[pod] = simPodIsPurged(pod)
		if !r.purged[pod] {
			d.Span = window.Span{From: simPast, To: r.nextLateStart()}
		}
		s.commit("delete from a retired pod", func(ctx context.Context, n *Node) error {
			_, err := n.Delete(ctx, d)
			return err
		})

	case kind == 2 && simPodIsQuarantined(pod):
		s.commitQuarantine(Quarantine{Delete: d, Release: rnd.IntN(3) == 0, Reason: "sim"})

	default:
		s.sendLateValue(pod)
	}
}

func (s *sim) commitQuarantine(q Quarantine) {
	s.commit("quarantine or release a retired pod", func(ctx context.Context, n *Node) error {
		_, err := n.Quarantine(ctx, q)
		return err
	})
}

// releasePods releases all quarantines of the retired pods.
func (s *sim) releasePods() {
	s.commitQuarantine(Quarantine{Delete: Delete{Metric: simRetired + "{*}"}, Release: true})
}

// checkCounts compares the number of values of each pod at a member with the acknowledged writes.
// isSkipped may be nil.
func (r *simRetirement) checkCounts(n *Node, isSkipped func(pod int) bool, within time.Duration) error {
	got, err := queryCountsOf(n, simRetired+"{*}", window.Linearizable, within)
	if err != nil {
		return err
	}

	want := make(map[string]uint64)
	for pod := range simPods {
		count := r.late[pod] + r.returned[pod]
		if isSkipped != nil && isSkipped(pod) {
			delete(got, simPodNode(pod))
		} else if count > 0 {
			want[simPodNode(pod)] = count
		}
	}

	if !maps.Equal(got, want) {
		return fmt.Errorf("the retired pods have %v values, want %v", got, want)
	}
	return nil
}
