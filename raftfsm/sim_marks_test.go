package raftfsm

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// simMarked is a metric whose number of values is also stored in a mark. Several writers increment
// both by compare-and-swap, each reading the mark from a random member.
const simMarked = "marked"

var simMark = storage.MarkKey{15: 1}

func simMarkCount(db *storage.DB) (value []byte, n uint64, err error) {
	values, err := db.Marks(context.Background(), []storage.MarkKey{simMark})
	if err == nil && values[0] != nil {
		value, n = values[0], binary.BigEndian.Uint64(values[0])
	}
	return value, n, err
}

func (s *sim) mark(rnd *rand.Rand, stop <-chan struct{}) {
	one := sketch.New(7)
	one.AddInt(1)
	encoded, err := one.AppendBinary(nil)
	if err != nil {
		s.fail("%w", err)
	}
	for s.rest(rnd, simGap, stop) {
		n := s.randomNode(rnd)
		if n == nil {
			continue
		}
		before, count, err := simMarkCount(n.Store())
		ctx, cancel := context.WithTimeout(context.Background(), s.scale(time.Second))
		var outs []storage.Outcome
		if err == nil {
			outs, err = n.IngestMarked(ctx, []storage.Marked{{
				Marks:  []storage.Mark{{Key: simMark, Before: storage.MarkHash(before), Value: binary.BigEndian.AppendUint64(nil, count+1)}},
				Deltas: []storage.Delta{{Metric: simMarked, Node: "n", Start: simFirst, Sketch: encoded, Count: 1}},
			}})
		}
		cancel()
		switch {
		case err != nil:
			if !simWriteMayFail(err) {
				s.fail("values with marks at %s: %w", n.ID(), err)
			}
		case outs[0].Status == storage.Applied:
			if _, twice := s.marked.LoadOrStore(count+1, true); twice {
				s.fail("two writers have set the mark to %d", count+1)
			}
		case outs[0].Status != storage.Moved:
			s.fail("values with marks at %s get the response %v", n.ID(), outs[0].Status)
		}
	}
}

// simMarksAgree checks that the number of values in simMarked equals the count in the mark.
func simMarksAgree(db *storage.DB) error {
	_, count, err := simMarkCount(db)
	if err != nil {
		return err
	}
	nodes, _, err := db.Nodes(context.Background(), simMarked, federation.Grid{})
	if errors.Is(err, window.ErrUnknownMetric) && count == 0 {
		return nil
	}
	if err != nil || nodes[0].Count != count {
		return fmt.Errorf("nodes %v, %v, the mark has counted %d values", nodes, err, count)
	}
	return nil
}
