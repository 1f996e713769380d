package integration

import (
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestMedianTracker_GivesNoNumberAboveTheLastEdge(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, clustertest.Options{}).Client()
		slow, err := sketch.Explicit{Edges: []float64{1, 10}, Counts: []uint64{0, 1, 9}}.Sketch(sketch.MaxPrecision)
		if err != nil {
			t.Fatal(err)
		}
		load, err := c.Load(t.Context(), [16]byte{1}, client.LoadOptions{})
		if err != nil {
			t.Fatal(err)
		}
		if err := load.AddSketch(t.Context(), "lat", "a", time.Now().Truncate(10*time.Second), 10*time.Second, slow); err != nil {
			t.Fatal(err)
		}
		if err := load.Finish(t.Context()); err != nil {
			t.Fatal(err)
		}

		tracker := c.MedianTracker("lat")
		got := tracker.EstimateMedian()
		if err := tracker.Err(); !math.IsNaN(got) || err == nil || !strings.Contains(err.Error(), "(10, +Inf)") {
			t.Errorf("EstimateMedian() = %v with the error %v, want NaN and the interval", got, err)
		}
	})
}
