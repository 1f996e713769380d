package promql

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestBuckets_WithoutARecordKeepTheEdgesOfTheirValues(t *testing.T) {
	s, h := newStore(t, window.ForeverTiers()), sketch.Explicit{Counts: []uint64{1}}
	for i := range 60 {
		h.Edges, h.Counts = append(h.Edges, float64(i+1)), append(h.Counts, 1)
	}
	k, err := h.Sketch(sketch.DefaultPrecision)
	if err != nil {
		t.Fatal(err)
	}
	encoded, _ := k.MarshalBinary() // encoding a sketch never fails
	s.pending.Deltas = []storage.Delta{{Metric: "lat", Node: "a", Start: begin, Sketch: encoded, Count: k.Count()}}
	s.want("count(sum by (le) (increase(lat_bucket[1m])))", instant(60), "{} 61")
}

func TestBuckets_AggregateOverLeWithoutAWarningIfAllSendersAgree(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	send := func(metric window.Metric, edges ...float64) {
		var record layout.Record
		record.Add("a", begin, edges)
		s.add(string(metric), "a", begin, 1)
		s.pending.Marks = []storage.Mark{{Key: layout.Key(metric), Value: record.Encode()}}
	}
	const expression = "count(sum by (le) (increase(lat_bucket[1m])))"
	send(`lat{route="a"}`, 1, 2)
	s.wantNoted(expression, instant(60), "{} 3", "")
	send(`lat{route="b"}`, 1, 5)
	s.wantNoted(expression, instant(60), "{} 4", "differs from the result of Prometheus")
}

func TestBuckets_AggregateOverLeWarnsIfTheNodesOfOneMetricDisagree(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	var record layout.Record
	record.Add("a", begin, []float64{1, 2})
	record.Add("b", begin, []float64{1, 5})
	s.add("lat", "a", begin, 1)
	s.add("lat", "b", begin, 1)
	s.pending.Marks = []storage.Mark{{Key: layout.Key("lat"), Value: record.Encode()}}
	// In Prometheus, le 2 and le 5 have the value of one node each, so the result is 1.
	s.wantNoted("min(sum by (le) (increase(lat_bucket[1m])))", instant(60), "{} 2", "differs from the result of Prometheus")
}

func TestBuckets_AggregateOverLeWarnsIfANodeChangesItsEdges(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	var record layout.Record
	record.Add("a", begin, []float64{1, 2})
	record.Add("a", begin+3600, []float64{1, 5})
	s.add("lat", "a", begin, 1)
	s.add("lat", "a", begin+3600, 1)
	s.pending.Marks = []storage.Mark{{Key: layout.Key("lat"), Value: record.Encode()}}

	s.wantNoted("count(sum by (le) (increase(lat_bucket[1m])))", instant(3660), "{} 3", "")
	s.wantNoted("min(sum by (le) (increase(lat_bucket[2h])))", instant(7200), "{} 2", "differs from the result of Prometheus")
}
