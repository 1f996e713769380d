package integration

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// storedSketches returns the sketches that q selects, and one line of text with all fields of each.
func storedSketches(t *testing.T, c *client.Client, q window.Query) (lines []string, all []client.StoredSketch) {
	t.Helper()
	for part, err := range c.Sketches(t.Context(), q) {
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, part...)
	}
	for _, s := range all {
		b, _ := s.Sketch.MarshalBinary()
		lines = append(lines, fmt.Sprintf("%s %s %v %v %x", s.Metric, s.Node, s.Start, s.Width, b))
	}
	return lines, all
}

func TestSketches_ExportAndLoadRoundTrip(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		from := startCluster(t, 1).Client()
		begin := time.Now().Truncate(24 * time.Hour).Add(-24 * time.Hour)
		l, err := from.Load(t.Context(), [16]byte{1}, client.LoadOptions{})
		if err != nil {
			t.Fatal(err)
		}
		add := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		for i := range 30_000 {
			metric, node := fmt.Sprintf(`m{of="%d"}`, i%3), fmt.Sprintf("node-%d", i%70)
			at := begin.Add(time.Duration(i/100) * time.Second)
			add(l.AddInt(t.Context(), metric, node, at, int64(i*i)))
			add(l.Add(t.Context(), metric, node, at, -float64(i)/7))
		}
		var hour sketch.Sketch
		hour.AddInt(1 << 62)
		add(l.AddSketch(t.Context(), "m", "old", begin.Add(-time.Hour), time.Hour, &hour))
		add(l.Finish(t.Context()))
		all := window.Query{Metric: "m{*}"}
		want, sketches := storedSketches(t, from, all)
		if len(want) < 6000 || sketches[0].Width != time.Hour {
			t.Fatalf("%d sketches, the first is %+v; want more than 6000, the first of an hour", len(want), sketches[0])
		}

		to := startCluster(t, 1).Client()
		for range 2 { // the second load must ingest nothing
			if l, err = to.Load(t.Context(), [16]byte{2}, client.LoadOptions{}); err != nil {
				t.Fatal(err)
			}
			for _, s := range sketches {
				add(l.AddSketch(t.Context(), string(s.Metric), s.Node, s.Start, s.Width, s.Sketch))
			}
			add(l.Finish(t.Context()))
		}
		if st := l.Stats(); st.Known != 60_001 || st.Batches != 0 {
			t.Errorf("loaded again: %+v, want 60001 values known", st)
		}
		if got, _ := storedSketches(t, to, all); !slices.Equal(got, want) {
			t.Errorf("the other cluster has %d sketches, which are not the same %d", len(got), len(want))
		}

		received, _ := storedSketches(t, from, window.Query{
			Metric: `m{of="1"}`, Nodes: []string{"node-1*"}, Exclude: []string{"node-1"}, Span: window.Between(begin.Add(10*time.Second), begin.Add(30*time.Second)),
		})
		if len(received) != 20 { // node-10 to node-19, in two buckets
			t.Errorf("%d sketches of ten nodes in two buckets, want 20", len(received))
		}
		for _, err := range from.Sketches(t.Context(), window.Query{Metric: `m{of="1"}`, Nodes: []string{"nobody"}}) {
			if !errors.Is(err, client.ErrNoData) {
				t.Errorf("Sketches of an unknown name: %v, want ErrNoData", err)
			}
		}
	})
}
