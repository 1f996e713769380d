package stream

import (
	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

// A checkpoint is stored under a hash, so normally only a point of its stream tells where its values belong. But
// held values must count also if no further point arrives, and a delete must find them. So a checkpoint names its
// series for as long as it holds values, unless they are routine. Those written before cluster format 10 have no names.

// Holding is the event that the held values of a checkpoint wait for, if it names their series.
type Holding uint8

// From HoldsForSibling on, the values may need a Recheck point.
const (
	HoldsNothing    Holding = iota
	HoldsForPoint           // for a point of their own stream
	HoldsForSibling         // see Result.Awaits
	HoldsForSilence         // for a point, or else for JumpTimeout
)

// heldSeries is the series of held values. The zero value is unknown.
type heldSeries struct {
	metric     window.Metric
	node       string
	ownsSeries bool // see Identity
}

func (s heldSeries) appendTo(b []byte) []byte {
	b = binread.AppendBytes(binread.AppendBytes(b, string(s.metric)), s.node)
	if s.ownsSeries {
		return append(b, 1)
	}
	return append(b, 0)
}

func (r *decoder) readHeldSeries() heldSeries {
	return heldSeries{
		metric:     window.Metric(r.Bytes("metric", len(r.Rest))),
		node:       string(r.Bytes("node", len(r.Rest))),
		ownsSeries: r.Number("owns series", 1) == 1,
	}
}

// NameSeries sets the series that receives the stream's values. A checkpoint with held values keeps its names.
func (st *Stream) NameSeries(metric window.Metric, node string) {
	st.series = heldSeries{metric, node, st.id.OwnsSeries}
}

// HoldingOf returns the Holding of a checkpoint. It decodes only one that names a series.
func HoldingOf(checkpoint []byte) Holding {
	_, encoded, _ := splitCheckpoint(checkpoint)
	if len(encoded) == 0 || encoded[0]&flagHasSeries == 0 {
		return HoldsNothing
	}

	switch e, err := decodeEvidence(encoded); {
	case err != nil: // the stream's next point reports it
		return HoldsNothing
	case e.held.isStep():
		return HoldsForSilence
	case e.held.kind == heldForSibling:
		return HoldsForSibling
	}
	return HoldsForPoint
}

// Holder describes a stream whose checkpoint holds values.
type Holder struct {
	Metric window.Metric
	Node   string
	Stream Identity // has only what Recheck needs
	// Recheck is the point that asks for a decision. It has the time at which the values would count.
	Recheck Point

	Values uint64
	// IsJump is true if the values are a step that has to be listed under ReasonJump.
	IsJump bool
}

// HolderOf returns the Holder of a checkpoint whose Holding is not HoldsNothing.
func HolderOf(key Key, checkpoint []byte) (Holder, error) {
	var s streamState
	if err := s.load(checkpoint); err != nil {
		return Holder{}, err
	}

	held, series := s.evidence.held, s.evidence.series
	h := Holder{
		Metric: series.metric, Node: series.node,
		Stream:  Identity{Key: key, LegacyKey: key, Sender: &Sender{ID: s.Sender}, Group: s.Group, Family: s.Family, OwnsSeries: series.ownsSeries},
		Recheck: Point{At: held.at, Cumulative: true, Replica: held.replicaHash, Recheck: true},
		Values:  held.values.totalCount(),
	}
	if !held.isStep() {
		return h, nil
	}

	last, replica, err := decodeLastProcess(s.checkpointBody)
	h.Recheck.Replica = replica
	h.IsJump = !held.isTraffic(last.lastHistogram.totalCount())
	return h, err
}

// WithoutHeldValues returns a checkpoint whose held values never count. Later points count as before.
func WithoutHeldValues(checkpoint []byte) ([]byte, error) {
	var s streamState
	if err := s.load(checkpoint); err != nil {
		return nil, err
	}

	s.evidence.held = heldValues{}
	return s.encodeWithBody(s.evidence.appendTo(nil), s.checkpointBody), nil
}
