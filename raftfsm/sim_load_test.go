package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	simProducers = 3
	simWriters   = 2 // concurrent batches per producer
	simReaders   = 3
	simGap       = 320 * time.Millisecond // mean pause between the batches of one writer
	simReadGap   = 200 * time.Millisecond
	simDeleteGap = 2 * time.Second
)

// simBatchID identifies a batch of the simulation.
type simBatchID struct {
	producer int
	seq      uint64
}

// rows returns the rows to which a batch adds one value each. The first is unique to the batch and
// shows whether it was ingested; the last is shared with other batches. New nodes appear regularly,
// two per batch. All rows lie in the hour before the simulation starts.
func (b simBatchID) rows() []simRow {
	own, era := simFirst+10*int64(b.seq%320), b.seq/16
	return []simRow{
		{fmt.Sprintf("own%d-%d", b.producer, era), own},
		{fmt.Sprintf("twin%d-%d", b.producer, era), own},
		{fmt.Sprintf("all%d", b.seq%4), simFirst + 10*int64(b.seq%7)},
	}
}

func (b simBatchID) own() simRow { return b.rows()[0] }

// sketch returns the value of a batch. Every fourth is in an explicit bucket, so that shared rows
// merge plain and layered sketches.
func (b simBatchID) sketch() *sketch.Sketch {
	if b.seq%4 != uint64(b.producer) {
		one := sketch.New(7)
		one.AddInt(int64(b.seq)*1000 + int64(b.producer))
		return one
	}
	edge := float64(1000 * (1 + b.seq%5))
	one, err := sketch.Explicit{Edges: []float64{edge, 2 * edge}, Counts: []uint64{0, 1, 0}}.Sketch(7)
	if err != nil || !one.Layered() {
		panic(fmt.Sprint("no layered sketch: ", err))
	}
	return one
}

// simFirst is one hour before the start of fake time, in Unix seconds.
var simFirst = time.Date(1999, 12, 31, 23, 0, 0, 0, time.UTC).Unix()

type simRow struct {
	node  string
	start int64
}

func (b simBatchID) batch() (storage.Batch, error) {
	batch := storage.Batch{
		Producer: storage.ProducerID{byte(b.producer + 1), 9}, Seq: b.seq, SeenMs: 1 << 50, Hash: uint64(b.producer)<<32 | b.seq,
	}
	bytes, err := b.sketch().AppendBinary(nil)
	if err != nil {
		return storage.Batch{}, err
	}
	for _, row := range b.rows() {
		for _, metric := range []string{"m", simQuarantined} {
			batch.Deltas = append(batch.Deltas, storage.Delta{Metric: metric, Node: row.node, Start: row.start, Sketch: bytes, Count: 1})
		}
		if row == b.own() {
			node := fmt.Sprintf("node%d", b.seq%5)
			batch.Deltas = append(batch.Deltas, storage.Delta{Metric: simDeleted, Node: node, Start: simFirst + 10*int64(b.seq%60), Sketch: bytes, Count: 1})
		}
	}
	return batch, nil
}

// startLoad starts writers and readers, which end when the channel is closed.
func (s *sim) startLoad(load *sync.WaitGroup) (stop chan struct{}) {
	stop = make(chan struct{})
	lane := uint64(100)
	start := func(count int, client func(*rand.Rand, <-chan struct{})) {
		for range count {
			lane++
			rnd := rand.New(rand.NewPCG(s.plan.seed, lane))
			load.Go(func() { client(rnd, stop) })
		}
	}
	for p := range simProducers {
		start(simWriters, func(rnd *rand.Rand, stop <-chan struct{}) { s.write(p, rnd, stop) })
	}
	start(simReaders, s.read)
	start(simWriters, s.mark)
	start(simWriters, s.relay)
	start(1, s.delete)
	start(1, s.quarantine)
	start(1, s.verify)
	start(1, s.disturbPods)
	start(1, s.erase)
	return stop
}

// verify starts verifications at random times. The members that respond must always agree,
// regardless of faults.
func (s *sim) verify(rnd *rand.Rand, stop <-chan struct{}) {
	for s.rest(rnd, 8*time.Second, stop) {
		n := s.randomNode(rnd)
		if n == nil {
			continue
		}
		ctx, cancel := context.WithTimeout(context.Background(), s.scale(2*time.Second))
		id, _, err := n.Verify(ctx)
		cancel()
		for range 10 {
			if err != nil || !s.rest(rnd, 300*time.Millisecond, stop) {
				break
			}
			var v Verification
			v, err = n.Verification(context.Background(), id)
			if v.Verdict == VerdictDiffer || s.hasUnexpectedDamage(v) {
				s.fail("verification at %d: %s: %+v", v.Index, v.Verdict, v.Members)
			}
		}
	}
}

// rest sleeps for a random time with the given mean. It returns false if the load was stopped or
// the simulation has failed.
func (s *sim) rest(rnd *rand.Rand, mean time.Duration, stop <-chan struct{}) bool {
	timer := time.NewTimer(time.Duration(rnd.ExpFloat64() * float64(mean)))
	defer timer.Stop()
	select {
	case <-timer.C:
		return !s.failed()
	case <-stop:
		return false
	}
}

// write sends a producer's batches, and retries each until it is acknowledged or rejected.
func (s *sim) write(producer int, rnd *rand.Rand, stop <-chan struct{}) {
	for s.rest(rnd, simGap, stop) {
		if s.history.isWindowFull(producer) {
			continue
		}
		name := s.history.invoke(producer)
		applied := false
		for !s.send(name, rnd, &applied) {
			if !s.rest(rnd, 20*time.Millisecond, stop) {
				return // the outcome of the batch stays unknown
			}
		}
	}
}

// send makes one attempt at a random member, and reports whether the batch is acknowledged or
// rejected. One response in twenty is lost.
func (s *sim) send(name simBatchID, rnd *rand.Rand, applied *bool) bool {
	b, err := name.batch()
	if err != nil {
		s.fail("%w", err)
		return true
	}
	n := s.randomNode(rnd)
	within := s.scale(100*time.Millisecond + time.Duration(rnd.Int64N(int64(1900*time.Millisecond))))
	lost := rnd.IntN(20) == 0
	if n == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	outs, err := n.Ingest(ctx, []storage.Batch{b})
	switch {
	case err != nil && (errors.Is(err, ErrNoLeader) || errors.Is(err, ErrClosed) || errors.Is(err, ErrIndeterminate) ||
		errors.Is(err, ErrOverloaded) || errors.Is(err, ErrDiskFull) || errors.As(err, new(NotLeaderError))):
		return false
	case errors.Is(err, ErrSplitCluster) && n == s.superseded.Load():
		return false
	case err != nil:
		s.fail("batch %v at %s: %w", name, n.ID(), err)
		return true
	case outs[0].Status == storage.Applied && *applied:
		s.fail("batch %v is applied twice, the second time at index %d", name, outs[0].Index)
		return true
	case outs[0].Status != storage.Applied && outs[0].Status != storage.Duplicate:
		s.fail("batch %v at %s got the response %v", name, n.ID(), outs[0].Status)
		return true
	}
	*applied = *applied || outs[0].Status == storage.Applied
	if lost {
		return false
	}
	s.history.ack(name)
	return true
}

// simDeleted is a metric that every batch adds to and that is deleted from continuously. It must be
// equal on all members, and empty after the final delete.
const simDeleted = "deleted"

// delete repeatedly deletes random nodes and spans of simDeleted, at random members.
func (s *sim) delete(rnd *rand.Rand, stop <-chan struct{}) {
	for s.rest(rnd, simDeleteGap, stop) {
		d := Delete{Metric: simDeleted}
		if rnd.IntN(3) > 0 {
			d.Nodes = []string{fmt.Sprintf("node%d", rnd.IntN(5))}
		}
		if rnd.IntN(4) > 0 {
			from := simFirst + 10*rnd.Int64N(60)
			d.Span = window.Span{From: from, To: from + 10 + 10*rnd.Int64N(30)}
		}
		n := s.randomNode(rnd)
		if n == nil {
			continue
		}
		ctx, cancel := context.WithTimeout(context.Background(), s.scale(time.Second))
		if _, err := n.Delete(ctx, d); err == nil {
			s.deletes.Add(1)
		} else if !simWriteMayFail(err) {
			s.fail("delete at %s: %w", n.ID(), err)
		}
		cancel()
	}
}

// erase repeatedly erases the unused names, which the deletes of simDeleted and of the retired pods leave behind.
// Both return at any time.
func (s *sim) erase(rnd *rand.Rand, stop <-chan struct{}) {
	for s.rest(rnd, simRetiredGap, stop) {
		n := s.randomNode(rnd)
		if n == nil {
			continue
		}

		ctx, cancel := context.WithTimeout(context.Background(), s.scale(time.Second))
		erased, err := n.EraseUnusedNames(ctx, nil)
		cancel()
		if err != nil && !simWriteMayFail(err) {
			s.fail("erase names at %s: %w", n.ID(), err)
		}
		s.erasures.Add(int64(erased.LabelSets + erased.Nodes))
	}
}

// deleteAll deletes the whole of simDeleted. Retried batches must not bring it back.
func (s *sim) deleteAll() {
	s.retry("delete "+simDeleted, func(context.Context) error {
		return s.tryMembers(func(ctx context.Context, n *Node) error {
			_, err := n.Delete(ctx, Delete{Metric: simDeleted})
			return err
		})
	})
}

// repeatLast resends the last finished batch of each producer. It must be a duplicate, although its
// values in simDeleted are gone.
func (s *sim) repeatLast(settled []simBatchID, deadline time.Time) {
	last := make(map[int]simBatchID)
	for _, name := range settled {
		last[name.producer] = name // the batches are sorted by sequence number
	}
	for _, name := range last {
		b, err := name.batch()
		for sent := false; err == nil && !sent && !s.failed(); {
			for _, m := range s.members() {
				ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
				outs, err := m.running().Ingest(ctx, []storage.Batch{b})
				cancel()
				if sent = err == nil; sent {
					if outs[0].Status != storage.Duplicate {
						s.fail("batch %v, whose values were deleted, got the response %v when it comes again", name, outs[0].Status)
					}
					break
				}
			}
			if !sent && (time.Now().After(deadline) || !s.net.sleep(20*time.Millisecond)) {
				s.fail("batch %v cannot be sent again", name)
			}
		}
		if err != nil {
			s.fail("%w", err)
		}
	}
}

// read repeatedly queries the counts of all nodes at random members, and checks the results.
func (s *sim) read(rnd *rand.Rand, stop <-chan struct{}) {
	for s.rest(rnd, simReadGap, stop) {
		n := s.randomNode(rnd)
		level, within := window.Linearizable, s.scale(100*time.Millisecond+time.Duration(rnd.Int64N(int64(1900*time.Millisecond))))
		if rnd.IntN(10) == 0 {
			level = window.Stale
		}
		if n == nil {
			continue
		}
		began, begin := time.Now(), s.history.beginRead()
		counts, err := simQueryCounts(n, level, within)
		switch {
		case err == nil:
			if err := s.history.endRead(begin, counts, level == window.Linearizable); err != nil {
				s.fail("%v read at %s: %w", level, n.ID(), err)
			}
		case !simMayFail(err):
			s.fail("%v read at %s: %w", level, n.ID(), err)
		}
		if took := time.Since(began); took > within+10*time.Millisecond {
			s.fail("%v read at %s took %v of %v: %v", level, n.ID(), took, within, err)
		}
	}
}

// simMayFail reports whether err is an expected consequence of an injected fault.
func simMayFail(err error) bool {
	for _, ok := range []error{ErrNoLeader, ErrTooStale, ErrClosed, storage.ErrClosed, storage.ErrNotInitialised, context.DeadlineExceeded} {
		if errors.Is(err, ok) {
			return true
		}
	}
	return errors.As(err, new(*storage.DamagedError)) // sim.compare rejects damage that was not injected
}

// simWriteMayFail is simMayFail for commands and marks.
func simWriteMayFail(err error) bool {
	return simMayFail(err) || errors.Is(err, ErrIndeterminate) || errors.Is(err, ErrOverloaded) || errors.Is(err, ErrDiskFull) ||
		errors.As(err, new(NotLeaderError)) || errors.As(err, new(*FormatError))
}

func simQueryCounts(n *Node, level window.Read, within time.Duration) (map[string]uint64, error) {
	return queryCountsOf(n, "m", level, within)
}

// queryCountsOf returns the number of values of each node.
func queryCountsOf(n *Node, metric window.Metric, level window.Read, within time.Duration) (map[string]uint64, error) {
	q, err := window.Query{Metric: metric, Read: level, ByNode: true}.Check(time.Now(), 10)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	a, err := n.Query(ctx, q)
	if errors.Is(err, window.ErrUnknownMetric) {
		return nil, nil // nothing has been ingested yet
	}
	if err != nil {
		return nil, err
	}
	counts := make(map[string]uint64, len(a.Results))
	for _, r := range a.Results {
		counts[r.Node] = r.Count
	}
	return counts, nil
}
