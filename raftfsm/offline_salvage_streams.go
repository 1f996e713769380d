package raftfsm

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/storage"
)

// What came by streams of OpenTelemetry and Prometheus has no numbers. The log holds, with the
// values, what the member remembered of the stream before and after them, its mark. Compared
// with the mark of the cluster that says whether the values are counted there: see
// stream.Regain. Missing ones go in together with the mark that then is right, and only as long
// as the cluster's is what it was compared with. So they count once, whoever else brings them.

// StreamCluster is a SalvageCluster that also takes back what came by streams. To any other
// one nothing of that is handed in.
type StreamCluster interface {
	SalvageCluster

	// HandInMarked has values counted, at most SalvageStreams, if their mark is as they say.
	// Each has one mark, and none of them the same. One without a new value only asks for the
	// mark.
	HandInMarked(ctx context.Context, list []storage.Marked) (MarkedAnswers, error)
}

const (
	// SalvageStreams is how many streams one call to HandInMarked has.
	SalvageStreams = 512

	// salvageStreamBytes is how much such a call has at most, but for its last stream.
	salvageStreamBytes = 4 << 20

	// forgetting is how long before it has to a cluster is expected to forget a stream: it may
	// do so while a salvage runs.
	forgetting = time.Hour
)

// MarkedAnswers are what a cluster says to some values with marks.
type MarkedAnswers struct {
	// KnownFromMs is the log clock from which on no mark was set that the cluster has forgotten.
	KnownFromMs int64
	Answers     []MarkedAnswer
}

// MarkedAnswer is what became of one of them.
type MarkedAnswer struct {
	Counted bool
	Refused map[int]string // why deltas are left out, by index
	Mark    []byte         // as it is, if nothing was counted
}

// salvagedStreams are the marks of the log and of the cluster.
type salvagedStreams struct {
	marks       map[storage.MarkKey]*salvagedStream
	knownFromMs int64
}

type salvagedStream struct {
	now []byte // what the cluster remembers
	// What the log had last: two, as an entry without effect may have come in between.
	logged [2][]byte
}

// askStreams asks a cluster for the marks of some streams.
func askStreams(ctx context.Context, c StreamCluster, streams map[storage.MarkKey]struct{}) (*salvagedStreams, error) {
	t := &salvagedStreams{marks: make(map[storage.MarkKey]*salvagedStream, len(streams))}
	for keys := range slices.Chunk(slices.Collect(maps.Keys(streams)), SalvageStreams) {
		list := make([]storage.Marked, len(keys))
		for i, key := range keys {
			list[i].Marks = []storage.Mark{{Key: key}}
		}
		got, err := c.HandInMarked(ctx, list)
		if err != nil {
			return nil, err
		}
		t.knownFromMs = max(t.knownFromMs, got.KnownFromMs)
		for i, key := range keys {
			t.marks[key] = &salvagedStream{now: got.Answers[i].Mark}
		}
	}
	return t, nil
}

// compareMerged counts the streams of which the state has more than the cluster remembers once
// the log is handed in. A log that is whole has told of them.
func (s *Salvage) compareMerged(ctx context.Context, t *salvagedStreams) error {
	if s.db == nil || !s.cut {
		return nil
	}
	for keys := range slices.Chunk(slices.Collect(maps.Keys(t.marks)), SalvageStreams) {
		own, err := s.db.Marks(ctx, keys)
		if err != nil {
			return fmt.Errorf("raftfsm: %w", err)
		}
		for i, key := range keys {
			if len(own[i]) == 0 {
				continue
			}
			if _, what, err := stream.Regain(t.marks[key].now, nil, own[i]); err != nil || what != stream.Repeated && what != stream.Late {
				s.MergedStreams++
			}
		}
	}
	return nil
}

// values counts those that came with marks.
func values(m *storage.Marked) (n uint64) {
	for i := range m.Deltas {
		n += m.Deltas[i].Count
	}
	return n
}

// next takes the next values of the log, in its order, and returns how they change what is
// remembered of their stream; false for none.
func (t *salvagedStreams) next(m *storage.Marked, clockMs int64) (salvagedChange, bool) {
	if len(m.Marks) != 1 || t.marks[m.Marks[0].Key] == nil {
		return salvagedChange{}, values(m) > 0
	}
	mark := &m.Marks[0]
	s := t.marks[mark.Key]
	c := salvagedChange{stream: s, to: bytes.Clone(mark.Value), unknown: true, forgotten: clockMs < t.knownFromMs+forgetting.Milliseconds()}
	for _, from := range [][]byte{nil, s.logged[0], s.logged[1], s.now} {
		if storage.MarkHash(from) == mark.Before {
			c.from, c.unknown = from, false
		}
	}
	s.logged = [2][]byte{c.to, s.logged[0]}
	return c, values(m) > 0
}

// salvagedChange is how some values change what is remembered of their stream.
type salvagedChange struct {
	stream    *salvagedStream // nil where the cluster was not asked
	from, to  []byte
	unknown   bool // from is not in the log
	forgotten bool // the cluster may have forgotten the stream since
}

// verdict compares with what the cluster remembers now.
func (c *salvagedChange) verdict() (next []byte, what stream.Verdict) {
	if c.stream == nil {
		return nil, stream.Conflict
	}
	next, what, err := stream.Regain(c.stream.now, c.from, c.to)
	if err != nil || what == stream.Counted && (c.forgotten || c.unknown) {
		return nil, stream.Conflict
	}
	return next, what
}

// givenStream is values on their way to the cluster.
type givenStream struct {
	values  *storage.Marked
	change  salvagedChange
	clockMs int64
}

// handInStreams hands in what came by streams, in the order of the log.
func (h *handIn) handInStreams(ctx context.Context) error {
	c, ok := h.cluster.(StreamCluster)
	if !ok || len(h.salvage.streams) == 0 {
		return nil
	}
	t, err := askStreams(ctx, c, h.salvage.streams)
	if err != nil {
		return err
	}
	unclear := make(valueSums)
	err = h.salvage.entries(ctx, func(e *storage.Entry) error {
		var list []givenStream
		size := 0
		for i := range e.Marked {
			m := &e.Marked[i]
			change, ok := t.next(m, e.ClockMs)
			if !ok {
				continue
			}
			if size > salvageStreamBytes || len(list) == SalvageStreams || slices.ContainsFunc(list, func(g givenStream) bool { return g.change.stream == change.stream }) {
				if err := h.giveStreams(ctx, c, list, unclear); err != nil {
					return err
				}
				list, size = nil, 0
			}
			list = append(list, givenStream{m, change, e.ClockMs})
			size += len(change.to)
			for k := range m.Deltas {
				size += len(m.Deltas[k].Sketch)
			}
		}
		return h.giveStreams(ctx, c, list, unclear)
	}, func(uint64, error) {}) // read has told
	h.salvage.Unclear = unclear.sorted(h.salvage.base())
	return err
}

// giveStreams has values of different streams counted as far as they are missing.
func (h *handIn) giveStreams(ctx context.Context, c StreamCluster, list []givenStream, unclear valueSums) error {
	for len(list) > 0 {
		var marked []storage.Marked
		var given []givenStream
		for _, g := range list {
			next, what := g.change.verdict()
			switch what {
			case stream.Counted:
				now := g.change.stream.now
				marked = append(marked, storage.Marked{Marks: []storage.Mark{{Key: g.values.Marks[0].Key, Before: storage.MarkHash(now), Value: next}}, Deltas: g.values.Deltas})
				given = append(given, g)
			case stream.Conflict:
				unclear.add(g.values.Deltas)
			}
		}
		if list = nil; len(marked) == 0 {
			return nil
		}
		got, err := c.HandInMarked(ctx, marked)
		if err != nil {
			return fmt.Errorf("hand in values of %d streams: %w", len(marked), err)
		}
		for i, g := range given {
			next, answer := marked[i].Marks[0].Value, got.Answers[i]
			if !answer.Counted && !bytes.Equal(answer.Mark, next) { // not even by a try whose answer was lost
				g.change.stream.now = answer.Mark // its sender was faster
				list = append(list, g)
				continue
			}
			g.change.stream.now = next
			key := g.values.Marks[0].Key
			b := storage.Batch{Producer: storage.ProducerID(key), Seq: storage.MarkHash(g.change.to), Deltas: g.values.Deltas}
			if err := h.book(loggedBatch{&b, g.clockMs}, answer.Refused, true); err != nil {
				return err
			}
		}
	}
	return nil
}
