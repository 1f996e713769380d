package receiver

import (
	"context"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A checkpoint with held values names its series. So the leader also finds those of earlier leaders, and a delete
// finds those that it selects.

// adoptionInterval is how often the leader looks for held values that heldPoints lacks. A longer one delays
// their recheck. A shorter one scans the headers of all checkpoints more often.
const adoptionInterval = 10 * time.Second

// discardsPerEntry is a number of checkpoints that fit into a log entry, whatever their size.
const discardsPerEntry = 200

// storedHolder is a checkpoint with held values.
type storedHolder struct {
	mark    storage.Mark
	holding stream.Holding
	recheck intake.Point
	// jumpValues is the number of held values if they are listed as a loss, and otherwise 0.
	jumpValues uint64
}

// eachHolder calls fn for those of the keys whose checkpoints still hold values.
func (rc *Receiver) eachHolder(ctx context.Context, keys []storage.MarkKey, fn func(*storedHolder) error) error {
	for part := range slices.Chunk(keys, checkpointsPerRead) {
		marks, err := rc.Node.Store().CurrentMarks(ctx, part)
		if err != nil {
			return err
		}

		for _, mark := range marks {
			holding := stream.HoldingOf(mark.Value)
			if holding == stream.HoldsNothing {
				continue
			}

			h, err := stream.HolderOf(mark.Key, mark.Value)
			if err != nil {
				return err
			}

			holder := &storedHolder{mark: mark, holding: holding, recheck: intake.Point{Metric: h.Metric, Node: h.Node, Stream: h.Stream, Point: h.Recheck}}
			if h.IsJump {
				holder.jumpValues = h.Values
			}
			if err := fn(holder); err != nil {
				return err
			}
		}
	}
	return nil
}

// handOverJumps retracts the jumps that a former leader has listed, because the next one lists and settles them.
func (rc *Receiver) handOverJumps() {
	if rc.heldPoints.isEmpty() {
		return
	}

	var outcomes outcome.Tally
	for _, s := range rc.Node.Store().HoldingStreams(stream.HoldsForSilence) {
		rc.heldPoints.withdraw(s.Key, &outcomes)
	}
	rc.RecordOutcomes(&outcomes)
}

// adoptHeldValues takes over the held values that heldPoints does not wait for: those of an earlier leader, of a
// commit whose result was lost, or of a full table. This member has led for the given time.
func (rc *Receiver) adoptHeldValues(ctx context.Context, ledFor time.Duration) error {
	if err := rc.Node.WaitLeading(ctx); err != nil {
		return err
	}

	isInherited := make(map[storage.MarkKey]bool)
	var keys []storage.MarkKey
	for _, s := range rc.Node.Store().HoldingStreams(stream.HoldsForSibling) {
		// A first point may wait for ever. Its age does not count while the cluster was unavailable.
		if s.Holding == stream.HoldsForSilence || min(s.Age, ledFor) <= heldPointLifetime {
			keys = append(keys, s.Key)
			isInherited[s.Key] = s.Age >= ledFor
		}
	}

	var rechecks []intake.Point
	var outcomes outcome.Tally
	defer rc.RecordOutcomes(&outcomes)
	err := rc.eachHolder(ctx, keys, func(h *storedHolder) error {
		if !isInherited[h.mark.Key] {
			h.jumpValues = 0 // its request may be about to list it
		}

		switch {
		case h.holding == stream.HoldsForSilence && rc.heldPoints.awaitSilence(&h.recheck, h.jumpValues):
			outcomes.Add(stream.ReasonJump, h.recheck.Describe(h.jumpValues))
		case h.holding == stream.HoldsForSibling && !rc.heldPoints.awaitsSibling(h.mark.Key):
			rechecks = append(rechecks, h.recheck) // the recheck finds the sibling again
		}
		return nil
	})
	if err != nil {
		return err
	}
	return rc.commitRecheckPoints(ctx, rechecks)
}

// discardHeldValues removes the held values that a delete selects, and with them the names of their series.
func (rc *Receiver) discardHeldValues(ctx context.Context, selector window.Selector, nodes window.NodeMatcher, span window.Span) error {
	cluster, _ := rc.Node.Store().Cluster()

	// A first point of a stream that has long been silent is as good as refuted. It would keep its names for days, so
	// it goes whatever its time.
	isAbandoned := make(map[storage.MarkKey]bool)
	var keys []storage.MarkKey
	for _, s := range rc.Node.Store().HoldingStreams(stream.HoldsForPoint) {
		keys = append(keys, s.Key)
		isAbandoned[s.Key] = s.Holding != stream.HoldsForSilence && s.Age > storage.StreamSilence
	}

	isSelected := func(h *storedHolder) bool {
		start := cluster.Tiers.Base().Floor((h.recheck.At - 1) / int64(time.Second))
		return (span.Contains(start) || isAbandoned[h.mark.Key]) && selector.Match(h.recheck.Metric) && nodes.Match(h.recheck.Node)
	}

	var retractions outcome.Tally
	defer rc.RecordOutcomes(&retractions)

	// A point may change a checkpoint after it is read. Then it is read again.
	for len(keys) > 0 {
		part := keys[:min(len(keys), discardsPerEntry)]
		keys = keys[len(part):]

		var writes []storage.Marked
		err := rc.eachHolder(ctx, part, func(h *storedHolder) (err error) {
			if isSelected(h) {
				h.mark.Value, err = stream.WithoutHeldValues(h.mark.Value)
				writes = append(writes, storage.Marked{Marks: []storage.Mark{h.mark}})
			}
			return err
		})
		if err != nil {
			return err
		}
		if len(writes) == 0 {
			continue
		}

		outcomes, err := rc.Node.IngestMarked(ctx, writes)
		if err != nil {
			return err
		}
		for i, o := range outcomes {
			key := writes[i].Marks[0].Key
			if o.Status == storage.Moved {
				keys = append(keys, key)
			} else {
				rc.heldPoints.withdraw(key, &retractions)
			}
		}
	}
	return nil
}
