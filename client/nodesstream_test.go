package client_test

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestNodesStream_EqualsNodes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := crowd(t, 1, 2500)
		c := at(t, cluster.Addr(0))
		want, err := c.Nodes(t.Context(), "m", window.Linearizable)
		if err != nil || len(want) != 2500 {
			t.Fatalf("Nodes = %d nodes, %v", len(want), err)
		}
		var got []client.NodeInfo
		parts := 0
		for part, err := range c.NodesStream(t.Context(), "m", window.Linearizable) {
			if err != nil {
				t.Fatal(err)
			}
			got, parts = append(got, part...), parts+1
		}
		if !slices.Equal(got, want) || parts != 3 {
			t.Errorf("%d nodes in %d parts differ from the %d of Nodes", len(got), parts, len(want))
		}
		for _, err := range c.NodesStream(t.Context(), "none", window.Linearizable) {
			if !errors.Is(err, window.ErrUnknownMetric) {
				t.Errorf("NodesStream of an unknown metric = %v, want ErrUnknownMetric", err)
			}
		}
	})
}
