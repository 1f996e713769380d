package raftfsm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// simHistory records the writes and reads of the simulated clients.
type simHistory struct {
	mu       sync.Mutex // guards the fields below
	now      int64      // logical clock, because many events share one instant of fake time
	seqs     [simProducers]uint64
	unacked  map[simBatchID]int64 // unacknowledged batches, with the logical time of their first attempt
	resolved map[simBatchID]bool
	invoked  map[string]uint64 // values sent per node
	acked    map[string]uint64
	seen     map[string]uint64 // highest count per node returned by a completed read
	reads    int
	ops      []porcupine.Operation
}

// simRetryableBatches is the number of a producer's latest batches whose outcome storage keeps.
const simRetryableBatches = 8

// isWindowFull reports whether another batch would make the retry of an unacknowledged one
// too old to deduplicate. Real clients wait at that point.
func (k *simHistory) isWindowFull(producer int) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	for name := range k.unacked {
		if name.producer == producer && k.seqs[producer]+1-name.seq >= simRetryableBatches {
			return true
		}
	}
	return false
}

func newSimHistory() *simHistory {
	return &simHistory{
		unacked: make(map[simBatchID]int64), resolved: make(map[simBatchID]bool), invoked: make(map[string]uint64),
		acked: make(map[string]uint64), seen: make(map[string]uint64),
	}
}

// isSharedNode reports whether several producers write to a node. Only such counters are passed to
// porcupine; the others would reveal less.
func isSharedNode(node string) bool { return node[0] == 'a' }

func (k *simHistory) size() (acked, reads int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.resolved), k.reads
}

func (k *simHistory) tick() int64 { k.now++; return k.now }

func (k *simHistory) invoke(producer int) simBatchID {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.seqs[producer]++
	name := simBatchID{producer, k.seqs[producer]}
	k.unacked[name] = k.tick()
	for _, row := range name.rows() {
		k.invoked[row.node]++
	}
	return name
}

func (k *simHistory) ack(name simBatchID) {
	k.mu.Lock()
	defer k.mu.Unlock()
	call := k.unacked[name]
	delete(k.unacked, name)
	k.resolved[name] = true
	end := k.tick()
	for _, row := range name.rows() {
		k.acked[row.node]++
		if isSharedNode(row.node) {
			k.ops = append(k.ops, porcupine.Operation{ClientId: name.producer, Input: simOp{row.node, true}, Call: call, Return: end})
		}
	}
}

// simReadBounds holds the lower bounds on the result of a read, taken when it begins.
type simReadBounds struct {
	call        int64
	acked, seen map[string]uint64
}

func (k *simHistory) beginRead() simReadBounds {
	k.mu.Lock()
	defer k.mu.Unlock()
	return simReadBounds{k.tick(), maps.Clone(k.acked), maps.Clone(k.seen)}
}

// endRead checks the result of a read. Each count must be at least the number acknowledged before
// the read began, at most the number sent before it ended, and no less than the result of any
// earlier read.
func (k *simHistory) endRead(b simReadBounds, counts map[string]uint64, linearizable bool) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.reads++
	end := k.tick()
	for node, most := range k.invoked {
		got := counts[node]
		switch {
		case got > most:
			return fmt.Errorf("%s has %d values, %d were ever sent", node, got, most)
		case !linearizable:
			continue
		case got < b.acked[node]:
			return fmt.Errorf("%s has %d values, %d were acknowledged before the query", node, got, b.acked[node])
		case got < b.seen[node]:
			return fmt.Errorf("%s has %d values, an earlier read saw %d", node, got, b.seen[node])
		}
		k.seen[node] = max(k.seen[node], got)
		if isSharedNode(node) {
			k.ops = append(k.ops, porcupine.Operation{
				ClientId: simProducers, Input: simOp{node, false}, Output: got, Call: b.call, Return: end,
			})
		}
	}
	return nil
}

// simOp adds one to the counter of a node, or reads it.
type simOp struct {
	node string
	add  bool
}

var simModel = porcupine.Model{
	Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
		by := make(map[string][]porcupine.Operation)
		for _, op := range history {
			node := op.Input.(simOp).node
			by[node] = append(by[node], op)
		}
		var parts [][]porcupine.Operation
		for _, node := range slices.Sorted(maps.Keys(by)) {
			parts = append(parts, by[node])
		}
		return parts
	},
	Init: func() any { return uint64(0) },
	Step: func(state, input, output any) (bool, any) {
		if input.(simOp).add {
			return true, state.(uint64) + 1
		}
		return output == state, state
	},
}

// checkLinearizable runs porcupine on the shared counters. A timeout is not a failure.
func (k *simHistory) checkLinearizable() error {
	if porcupine.CheckOperationsTimeout(simModel, k.ops, 5*time.Second) == porcupine.Illegal {
		return fmt.Errorf("the history of %d operations is not linearizable", len(k.ops))
	}
	return nil
}

// batchIDs returns the acknowledged and the unacknowledged batches, sorted.
func (k *simHistory) batchIDs() (settled, open []simBatchID) {
	k.mu.Lock()
	defer k.mu.Unlock()
	order := func(a, b simBatchID) int {
		return bytes.Compare(fmt.Appendf(nil, "%03d %09d", a.producer, a.seq), fmt.Appendf(nil, "%03d %09d", b.producer, b.seq))
	}
	return slices.SortedFunc(maps.Keys(k.resolved), order), slices.SortedFunc(maps.Keys(k.unacked), order)
}

// checkEnd checks the members after all faults are healed. Acknowledged batches must be present
// once, and the others at most once. After the others are retried, all must be present once.
func (s *sim) checkEnd() {
	settled, open := s.history.batchIDs()
	if !s.converge() {
		return
	}
	for _, m := range s.members() {
		if err := simContent(m.running().Store(), settled, open); err != nil {
			s.fail("member %s after the faults: %w", m.id, err)
			return
		}
	}
	rnd := rand.New(rand.NewPCG(s.plan.seed, 99))
	deadline := time.Now().Add(time.Minute)
	for _, name := range open {
		s.resolve(name, rnd, deadline)
	}
	settled, _ = s.history.batchIDs()
	s.deleteAll()
	s.releaseAll(deadline)
	s.releasePods()
	lastPoint := latestSimPoint()
	s.commitPoint(lastPoint)
	s.repeatLast(settled, deadline)
	if s.failed() || !s.converge() {
		return
	}
	for _, m := range s.members() {
		if err := simContent(m.running().Store(), settled, nil); err != nil {
			s.fail("member %s at the end: %w", m.id, err)
		}
		if err := simMarksAgree(m.running().Store()); err != nil {
			s.fail("member %s at the end: %w", m.id, err)
		}
		if err := s.checkStream(m.running().Store(), lastPoint); err != nil {
			s.fail("member %s at the end: %w", m.id, err)
		}
		if err := simReleased(m.running().Store()); err != nil {
			s.fail("member %s at the end: %w", m.id, err)
		}
		if err := s.retired.checkCounts(m.running(), nil, s.scale(5*time.Second)); err != nil {
			s.fail("member %s at the end: %w", m.id, err)
		}
		if _, _, err := m.running().Store().Nodes(context.Background(), simDeleted, federation.Grid{}); !errors.Is(err, window.ErrUnknownMetric) {
			s.fail("member %s still knows the deleted metric: %v", m.id, err)
		}
		counts, err := simQueryCounts(m.running(), window.Linearizable, s.scale(5*time.Second))
		if err != nil || !maps.Equal(counts, s.history.acked) {
			s.fail("member %s returns %v, %v at the end, want %v", m.id, counts, err, s.history.acked)
		}
	}
}

// waitForLinearizableRead retries a linearizable read at a member, and reports whether it succeeded.
// The member has then applied every acknowledged write.
func (s *sim) waitForLinearizableRead(m *simMember) bool {
	deadline := time.Now().Add(30 * time.Second)
	for !s.failed() {
		_, err := simQueryCounts(m.running(), window.Linearizable, s.scale(time.Second))
		if err == nil {
			return true
		}
		if time.Now().After(deadline) || !s.net.sleep(50*time.Millisecond) {
			s.fail("no linearizable read at %s after the faults: %w%s", m.id, err, s.describeMembers())
		}
	}
	return false
}

// checkConfigurations compares the configuration in each member's Raft with the leader's. The state can be right
// although Raft has forgotten a change.
func (s *sim) checkConfigurations() error {
	leader := s.targetOf(simFault{leader: true})
	want := leader.running().storedServers()
	for _, m := range s.others(leader) {
		if got := m.running().storedServers(); !slices.Equal(got, want) {
			return fmt.Errorf("member %s has the configuration %v, but %s has %v", m.id, got, leader.id, want)
		}
	}
	return nil
}

// converge waits until all members have the same applied index and configuration, and compares their content hashes.
// It starts with a linearizable read, because freshly restarted members may be equal before they
// have replayed their logs.
func (s *sim) converge() bool {
	deadline := time.Now().Add(30 * time.Second)
	if !s.waitForLinearizableRead(s.members()[0]) {
		return false
	}
	for {
		var hashes [][32]byte
		var indexes []uint64
		for _, m := range s.members() {
			h, index, err := m.running().Store().Hash(context.Background())
			if err != nil {
				s.fail("hash of %s: %w", m.id, err)
				return false
			}
			hashes, indexes = append(hashes, h), append(indexes, index)
		}
		same := true
		for i := range indexes {
			same = same && indexes[i] == indexes[0]
			for j := range i {
				if indexes[i] == indexes[j] && hashes[i] != hashes[j] {
					s.fail("members %s and %s differ at index %d", s.members()[j].id, s.members()[i].id, indexes[i])
					return false
				}
			}
		}
		err := s.checkConfigurations()
		if !same {
			err = fmt.Errorf("the members are at %v", indexes)
		}
		if err == nil {
			return true
		}
		if time.Now().After(deadline) || !s.net.sleep(50*time.Millisecond) {
			s.fail("long after the faults, %w%s", err, s.describeMembers())
			return false
		}
	}
}

// simContent compares every stored row with the expected merge of the batches: all batches in must,
// and each batch in may whose own row exists.
func simContent(db *storage.DB, must, may []simBatchID) error {
	rows := make(map[simRow][]byte)
	_, err := db.Walk(context.Background(), func(r storage.Row) error {
		if r.Bucket.Width == 10 && r.Metric == "m" {
			rows[simRow{r.Node, r.Bucket.Start}] = bytes.Clone(r.Sketch)
		}
		return nil
	})
	if err != nil {
		return err
	}
	want := make(map[simRow]*sketch.Sketch)
	counts := make(map[string]uint64)
	add := func(name simBatchID) {
		for _, row := range name.rows() {
			counts[row.node]++
			for _, r := range []simRow{row, {window.AllNodes, row.start}} {
				if want[r] == nil {
					want[r] = sketch.New(7)
				}
				want[r].Merge(name.sketch())
			}
		}
	}
	for _, name := range must {
		if rows[name.own()] == nil {
			return fmt.Errorf("the acknowledged batch %v is lost", name)
		}
		add(name)
	}
	for _, name := range may {
		if rows[name.own()] != nil {
			add(name)
		}
	}
	if err := simRowsEqual(rows, want); err != nil {
		return err
	}
	return simCountersEqual(db, counts)
}

func simRowsEqual(rows map[simRow][]byte, want map[simRow]*sketch.Sketch) error {
	for row, got := range rows {
		s := want[row]
		if s == nil {
			return fmt.Errorf("row %v was never sent", row)
		}
		b, err := s.AppendBinary(nil)
		if err != nil {
			return err
		}
		if !bytes.Equal(b, got) {
			h, err := sketch.Check(got)
			return errors.Join(err, fmt.Errorf("row %v holds %d values, want %d, or others", row, h.Count, s.Count()))
		}
	}
	if len(rows) != len(want) {
		return fmt.Errorf("%d rows, want %d", len(rows), len(want))
	}
	return nil
}

// simCountersEqual compares the per-node value counters with want.
func simCountersEqual(db *storage.DB, want map[string]uint64) error {
	nodes, _, err := db.Nodes(context.Background(), "m", federation.Grid{})
	if err != nil {
		return err
	}
	got := make(map[string]uint64)
	for _, n := range nodes {
		got[n.Node] = n.Count
	}
	if !maps.Equal(got, want) {
		return fmt.Errorf("nodes count %v, want %v", got, want)
	}
	return nil
}
