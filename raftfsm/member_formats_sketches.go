package raftfsm

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// layeredSketch requires cluster format 3 for log entries that contain a layered sketch. Some
// stream checkpoints have the same requirement; see stream.NeedsFormat3.
var layeredSketch = formatGatedEntryKind{"layered_sketch", storage.ClusterFormat3}

// CheckSketch returns a *FormatError if an encoded sketch may not enter the log until all
// members are upgraded, because it is layered. It does not validate the sketch. It works
// on followers too, and reads nothing once the upgrade is complete.
func (n *Node) CheckSketch(encoded []byte) error {
	if n.FormatEnabled(layeredSketch.minFormat) || !isLayeredSketch(encoded) {
		return nil
	}
	return n.checkMembersSupportEntryKind(layeredSketch)
}

// CheckCheckpoint checks that an encoded stream checkpoint may enter the log. It returns a
// *FormatError if the checkpoint needs a cluster format that is not enabled yet. It works
// on followers too.
func (n *Node) CheckCheckpoint(checkpoint []byte) error {
	if stream.NeedsFormat7(checkpoint) {
		return n.checkMembersSupportEntryKind(formatGatedEntryKind{clusterFormatKey, storage.ClusterFormat7})
	}
	if n.FormatEnabled(layeredSketch.minFormat) || !stream.NeedsFormat3(checkpoint) {
		return nil
	}
	return n.checkMembersSupportEntryKind(layeredSketch)
}

// checkBatchSketchFormats returns a *FormatError if a delta is a layered sketch and some member is
// too old to read it. Batch.Sums needs no check, because its sketches are merged from the same
// deltas.
func (n *Node) checkBatchSketchFormats(batches []storage.Batch) error {
	if n.FormatEnabled(layeredSketch.minFormat) || !slices.ContainsFunc(batches, func(b storage.Batch) bool { return hasLayeredSketch(b.Deltas) }) {
		return nil
	}
	return n.checkMembersSupportEntryKind(layeredSketch)
}

// checkStreamSketchFormats returns a *FormatError if a delta or checkpoint in list needs cluster
// format 3 and not all members are upgraded yet.
func (n *Node) checkStreamSketchFormats(list []storage.Marked) error {
	needsLayers := func(m storage.Marked) bool {
		return hasLayeredSketch(m.Deltas) || slices.ContainsFunc(m.Marks, func(c storage.Mark) bool { return stream.NeedsFormat3(c.Value) })
	}
	if n.FormatEnabled(layeredSketch.minFormat) || !slices.ContainsFunc(list, needsLayers) {
		return nil
	}
	return n.checkMembersSupportEntryKind(layeredSketch)
}

func hasLayeredSketch(deltas []storage.Delta) bool {
	return slices.ContainsFunc(deltas, func(d storage.Delta) bool { return isLayeredSketch(d.Sketch) })
}

// isLayeredSketch reports whether encoded is a layered sketch. It is false for invalid input.
func isLayeredSketch(encoded []byte) bool {
	h, err := sketch.ReadHeader(encoded)
	return err == nil && h.Layered
}
