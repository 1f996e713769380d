package raftfsm

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// simStreamed is a metric that receives one cumulative histogram from competing relays. However
	// many points are lost or repeated, it must end with the count of the last point.
	simStreamed = "streamed"

	// simPointGap is the time between two points. Each adds a value to both buckets.
	simPointGap = 250 * time.Millisecond
)

var simStream = stream.Identity{Key: stream.Key{15: 2}, LegacyKey: stream.Key{15: 2}, Sender: &stream.Sender{ID: 1}, Group: 1}

// simStreamStart is the start time of the stream, and of fake time.
var simStreamStart = time.Unix(simFirst, 0).Add(time.Hour)

type simStreamStore struct{ *storage.DB }

func (s simStreamStore) Read(keys []stream.Key) ([][]byte, error) {
	return s.Marks(context.Background(), keys)
}

// latestSimPoint returns the number of the stream's newest point.
func latestSimPoint() uint64 { return uint64(time.Since(simStreamStart) / simPointGap) }

// prepareSimPoint converts a point into a write, from a member's checkpoint, as the server does.
func prepareSimPoint(db *storage.DB, number uint64) (write storage.Marked, err error) {
	p := stream.Point{
		Start: simStreamStart.UnixNano(), At: simStreamStart.Add(time.Duration(number)*simPointGap + time.Millisecond).UnixNano(),
		Cumulative: true, Explicit: &sketch.Explicit{Edges: []float64{1, 10, 100}, Counts: []uint64{0, number, number, 0}},
	}
	store := simStreamStore{db}
	stored, err := store.Read([]stream.Key{simStream.Key})
	if err != nil {
		return write, err
	}
	session := stream.NewSession(store, time.Now(), nil)
	st, err := session.Open(simStream, stored[0], p)
	if err != nil {
		return write, err
	}
	result, err := st.Next(p)
	if err != nil {
		return write, err
	}
	st.Accept(result)
	if values := result.NewValues; values != nil && !values.Empty() {
		values.Coarsen(7)
		encoded, err := values.AppendBinary(nil)
		if err != nil {
			return write, err
		}
		write.Deltas = []storage.Delta{{Metric: simStreamed, Node: "n", Start: simFirst, Sketch: encoded, Count: values.Count()}}
	}
	change, err := st.Change()
	for _, w := range change.Writes {
		write.Marks = append(write.Marks, storage.Mark{Key: w.Key, Before: storage.MarkHash(w.Before), Value: w.After})
	}
	if w := change.Sender; w != nil {
		write.Sender = &storage.Mark{Key: w.Key, Before: storage.MarkHash(w.Before), Value: w.After}
	}
	return write, err
}

// sendPoint sends a point, together with a liveness report for a node that never has values.
func (s *sim) sendPoint(ctx context.Context, n *Node, number uint64) (applied bool, err error) {
	write, err := prepareSimPoint(n.Store(), number)
	if err != nil {
		return false, err
	}
	report := storage.SeriesReport{Metric: simStreamed, Node: fmt.Sprint("idle", number/8), At: simFirst + 3000 + 10*int64(number%8)}
	write.Reports = []storage.SeriesReport{report}
	outs, err := n.IngestMarked(ctx, []storage.Marked{write})
	if err != nil || outs[0].Status != storage.Applied {
		return false, err
	}
	s.reports.Store(report, true)
	return true, nil
}

// commitPoint retries a point until it is applied.
func (s *sim) commitPoint(number uint64) {
	s.retry("commit a point", func(context.Context) error {
		return s.tryMembers(func(ctx context.Context, n *Node) error {
			applied, err := s.sendPoint(ctx, n, number)
			if err == nil && !applied {
				return fmt.Errorf("point %d is rejected", number)
			}
			return err
		})
	})
}

// relay repeatedly sends the latest point to a random member.
func (s *sim) relay(rnd *rand.Rand, stop <-chan struct{}) {
	for s.rest(rnd, simPointGap, stop) {
		if n := s.randomNode(rnd); n != nil {
			ctx, cancel := context.WithTimeout(context.Background(), s.scale(time.Second))
			if _, err := s.sendPoint(ctx, n, latestSimPoint()); err != nil && !simWriteMayFail(err) {
				s.fail("point at %s: %w", n.ID(), err)
			}
			cancel()
		}
	}
}

// checkStream checks the count of the stream, and that every acknowledged report is stored.
func (s *sim) checkStream(db *storage.DB, lastPoint uint64) error {
	nodes, _, err := db.Nodes(context.Background(), simStreamed, federation.Grid{})
	if err != nil || len(nodes) != 1 || nodes[0].Count != 2*lastPoint {
		return fmt.Errorf("the stream has the nodes %+v, %v, want one with %d values", nodes, err, 2*lastPoint)
	}
	groups, err := db.LiveGroups(context.Background(), storage.Filter{Names: []string{simStreamed}}, nil, true)
	if err != nil {
		return err
	}
	live := make(map[string][]window.Span)
	for _, g := range groups {
		live[g.Node] = g.Spans
	}
	for key := range s.reports.Range {
		r := key.(storage.SeriesReport)
		if !slices.ContainsFunc(live[r.Node], func(span window.Span) bool { return span.From <= r.At && r.At < span.To }) {
			return fmt.Errorf("the acknowledged report %+v is lost: the node is live in %v", r, live[r.Node])
		}
	}
	return nil
}
