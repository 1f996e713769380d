package salvage

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Values from OpenTelemetry and Prometheus streams have no sequence numbers, so a salvage compares
// checkpoints instead. Each log entry holds the stream's new checkpoint and the hash of the
// previous one. From these and the cluster's checkpoint, the function stream.Salvage decides
// whether the cluster has the values.
//
// Missing values are submitted with a compare-and-swap on the cluster's checkpoint. They are thus
// ingested once, even if the sender or another salvage submits them too.

// StreamCluster is a Cluster that also accepts values of metric streams. A salvage resubmits
// such values only to a StreamCluster.
type StreamCluster interface {
	Cluster

	// HandInMarked submits up to MaxStreams stream updates, each for a different stream. An
	// update has exactly one mark, which is a compare-and-swap on the stream's checkpoint. If the
	// mark has no new value, the checkpoint is only read.
	HandInMarked(ctx context.Context, list []storage.Marked) (MarkedAnswers, error)
}

const (
	// MaxStreams is the maximum number of streams in one call to HandInMarked.
	MaxStreams = 512

	// salvageStreamBytes limits the size of one call to HandInMarked. The last stream that is added
	// to a call may exceed the limit.
	salvageStreamBytes = 4 << 20

	// streamExpiryMargin is a safety margin for stream checkpoints that are about to expire. A
	// salvage treats a checkpoint as expired this much earlier than the cluster does, because the
	// cluster may drop it while the salvage runs.
	streamExpiryMargin = time.Hour
)

// MarkedAnswers is the cluster's response to the stream updates of one call to HandInMarked.
type MarkedAnswers struct {
	// KnownFromMs is a time of the log clock. The cluster still has every stream checkpoint that
	// was written after this time; older checkpoints may have expired.
	KnownFromMs int64
	Answers     []MarkedAnswer
}

// MarkedAnswer is the result for one element passed to HandInMarked.
type MarkedAnswer struct {
	Counted bool
	Refused map[int]string // reason for each rejected delta, keyed by index
	Mark    []byte         // the cluster's current checkpoint, if Counted is false
}

// salvagedStreams holds the checkpoints of each stream in the log and in the cluster.
type salvagedStreams struct {
	byCheckpointKey          map[storage.MarkKey]*salvagedStream
	checkpointExpiryCutoffMs int64
}

type salvagedStream struct {
	clusterCheckpoint []byte
	// The stream's two most recent checkpoints in the log, newest first. Two are needed because the
	// newest may have lost its compare-and-swap. The next update then builds on the other.
	lastTwoLoggedCheckpoints [2][]byte
}

// fetchCheckpoints reads the cluster's checkpoints for the given streams.
func fetchCheckpoints(ctx context.Context, c StreamCluster, streams map[storage.MarkKey]seriesKey) (*salvagedStreams, error) {
	t := &salvagedStreams{byCheckpointKey: make(map[storage.MarkKey]*salvagedStream, len(streams))}
	for keys := range slices.Chunk(slices.Collect(maps.Keys(streams)), MaxStreams) {
		list := make([]storage.Marked, len(keys))
		for i, key := range keys {
			list[i].Marks = []storage.Mark{{Key: key}}
		}
		got, err := c.HandInMarked(ctx, list)
		if err != nil {
			return nil, err
		}
		t.checkpointExpiryCutoffMs = max(t.checkpointExpiryCutoffMs, got.KnownFromMs)
		for i, key := range keys {
			t.byCheckpointKey[key] = &salvagedStream{clusterCheckpoint: got.Answers[i].Mark}
		}
	}
	return t, nil
}

// findStreamsWithoutReceipt records the streams that may have lost values before the log begins. Such
// a stream is recognised by its checkpoint: nothing that the log can give the cluster covers the
// stopped member's.
func (s *Salvage) findStreamsWithoutReceipt(ctx context.Context, t *salvagedStreams) error {
	if s.db == nil || !s.logTruncated {
		return nil
	}
	for keys := range slices.Chunk(slices.Collect(maps.Keys(t.byCheckpointKey)), MaxStreams) {
		own, err := s.db.Marks(ctx, keys)
		if err != nil {
			return fmt.Errorf("raftfsm: %w", err)
		}
		for i, key := range keys {
			if len(own[i]) == 0 {
				continue
			}
			_, verdict, err := stream.Salvage(t.byCheckpointKey[key].clusterCheckpoint, nil, own[i])
			if err == nil && (verdict == stream.Repeated || verdict == stream.Late) {
				continue
			}

			// A checkpoint does not name its series.
			if series, ok := s.streamsInLog[key]; ok {
				s.seriesWithoutReceipt[series] = true
				continue
			}
			header, _ := stream.Split(own[i])
			s.noReceiptUntilMs = max(s.noReceiptUntilMs, cmp.Or(header.LastMs, s.db.ClockMs()))
		}
	}
	return nil
}

// countStreamValues returns the number of values in the deltas of m.
func countStreamValues(m *storage.Marked) (n uint64) {
	for i := range m.Deltas {
		n += m.Deltas[i].Count
	}
	return n
}

// nextCheckpointChange returns the checkpoints before and after the stream update m, and whether m
// contains values. Updates must be passed in log order.
func (ss *salvagedStreams) nextCheckpointChange(m *storage.Marked, clockMs int64) (checkpointChange, bool) {
	if len(m.Marks) != 1 || ss.byCheckpointKey[m.Marks[0].Key] == nil {
		return checkpointChange{}, countStreamValues(m) > 0
	}
	mark := &m.Marks[0]
	s := ss.byCheckpointKey[mark.Key]
	c := checkpointChange{stream: s, newCheckpoint: bytes.Clone(mark.Value), oldCheckpointUnknown: true, checkpointMayHaveExpired: clockMs < ss.checkpointExpiryCutoffMs+streamExpiryMargin.Milliseconds()}
	for _, from := range [][]byte{nil, s.lastTwoLoggedCheckpoints[0], s.lastTwoLoggedCheckpoints[1], s.clusterCheckpoint} {
		if storage.MarkHash(from) == mark.Before {
			c.oldCheckpoint, c.oldCheckpointUnknown = from, false
		}
	}
	s.lastTwoLoggedCheckpoints = [2][]byte{c.newCheckpoint, s.lastTwoLoggedCheckpoints[0]}
	return c, countStreamValues(m) > 0
}

// checkpointChange holds a stream's checkpoint before and after one update in the log.
type checkpointChange struct {
	stream                       *salvagedStream // state of the stream; nil if the cluster's checkpoint was not fetched
	oldCheckpoint, newCheckpoint []byte
	// the stream's previous checkpoint was found neither in the log nor in the cluster
	oldCheckpointUnknown bool
	// the update is so old that the cluster may have dropped the stream's checkpoint since
	checkpointMayHaveExpired bool
}

// compareWithCluster decides whether this stream update must be resubmitted, by comparing it with
// the cluster's checkpoint. The verdict is one of:
//
//   - stream.Counted: resubmit the values, with next as the new checkpoint.
//   - stream.Conflict: the cluster may or may not have the values.
//   - stream.Repeated or stream.Late: the cluster has the values.
func (c *checkpointChange) compareWithCluster() (next []byte, verdict stream.Verdict) {
	if c.stream == nil {
		return nil, stream.Conflict
	}
	next, verdict, err := stream.Salvage(c.stream.clusterCheckpoint, c.oldCheckpoint, c.newCheckpoint)
	if err != nil || verdict == stream.Counted && (c.checkpointMayHaveExpired || c.oldCheckpointUnknown) {
		return nil, stream.Conflict
	}
	return next, verdict
}

// pendingStreamValues holds stream values that are waiting to be resubmitted.
type pendingStreamValues struct {
	update  *storage.Marked
	change  checkpointChange
	clockMs int64
}

// resubmitStreams resubmits the missing values of metric streams, in log order.
func (r *resubmitter) resubmitStreams(ctx context.Context) error {
	c, ok := r.cluster.(StreamCluster)
	if !ok || len(r.salvage.streamsInLog) == 0 {
		return nil
	}
	t, err := fetchCheckpoints(ctx, c, r.salvage.streamsInLog)
	if err != nil {
		return err
	}
	return r.salvage.forEachEntry(ctx, func(e *storage.Entry) error {
		var list []pendingStreamValues
		size := 0
		for i := range e.Marked {
			m := &e.Marked[i]
			change, ok := t.nextCheckpointChange(m, e.ClockMs)
			if !ok {
				continue
			}
			if size > salvageStreamBytes || len(list) == MaxStreams ||
				slices.ContainsFunc(list, func(g pendingStreamValues) bool { return g.change.stream == change.stream }) {
				if err := r.submitStreams(ctx, c, list); err != nil {
					return err
				}
				list, size = nil, 0
			}
			list = append(list, pendingStreamValues{m, change, e.ClockMs})
			size += len(change.newCheckpoint)
			for k := range m.Deltas {
				size += len(m.Deltas[k].Sketch)
			}
		}
		return r.submitStreams(ctx, c, list)
	}, func(uint64, error) {}) // indexLoggedBatches has already reported unreadable entries
}

// submitStreams resubmits the given stream updates, except the updates that the cluster already
// has. Each update must belong to a different stream. An update is retried if the compare-and-swap
// on its checkpoint fails.
func (r *resubmitter) submitStreams(ctx context.Context, c StreamCluster, list []pendingStreamValues) error {
	for len(list) > 0 {
		var marked []storage.Marked
		var given []pendingStreamValues
		for _, g := range list {
			next, verdict := g.change.compareWithCluster()
			if verdict != stream.Counted {
				continue
			}
			now := g.change.stream.clusterCheckpoint
			marked = append(marked, storage.Marked{Marks: []storage.Mark{{Key: g.update.Marks[0].Key, Before: storage.MarkHash(now), Value: next}}, Deltas: g.update.Deltas})
			given = append(given, g)
		}
		list = nil
		if len(marked) == 0 {
			return nil
		}
		got, err := c.HandInMarked(ctx, marked)
		if err != nil {
			return fmt.Errorf("resubmit values of %d streams: %w", len(marked), err)
		}
		for i, g := range given {
			next, answer := marked[i].Marks[0].Value, got.Answers[i]
			// If the cluster already has the new checkpoint, an earlier attempt succeeded and its
			// response was lost.
			if !answer.Counted && !bytes.Equal(answer.Mark, next) {
				// The compare-and-swap failed, because the stream's sender has advanced the
				// checkpoint. Retry from the new checkpoint.
				g.change.stream.clusterCheckpoint = answer.Mark
				list = append(list, g)
				continue
			}
			g.change.stream.clusterCheckpoint = next
			key := g.update.Marks[0].Key
			b := storage.Batch{Producer: storage.ProducerID(key), Seq: storage.MarkHash(g.change.newCheckpoint), Deltas: g.update.Deltas}
			if err := r.recordResult(loggedBatch{&b, g.clockMs}, answer.Refused, true); err != nil {
				return err
			}
		}
	}
	return nil
}
