package raftfsm

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/storage"
)

func TestHold_KeepsTheFormatUntilTheLastMemberLetsGo(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startOldCluster(t, beforeArchive)
		for _, m := range c.members {
			m.restartAs(holdUpgrade)
			c.ready()
		}
		c.wantFormat(storage.ClusterFormat7)

		for _, m := range c.members[:2] {
			m.restartAs()
			c.ready()
		}
		c.wantFormat(storage.ClusterFormat7)

		status := c.leader().running().Status()
		isHeldByC := func(h HeldBack) bool { return h.Entry == clusterFormatKey && slices.Equal(h.Members, []string{"c"}) }
		if !slices.ContainsFunc(status.HeldBack, isHeldByC) || len(status.Alarms) > 0 {
			t.Errorf("held back %v with the alarms %v, want the format held by c, and no alarm", status.HeldBack, status.Alarms)
		}

		rule := retention.Rule{Pattern: "*", MaxAgeSeconds: retention.Forever}
		err := c.leader().running().SetRetentionRule(t.Context(), rule)
		if format, ok := errors.AsType[*FormatError](err); !ok || format.Member != "c" || !strings.Contains(err.Error(), "--hold-upgrade") {
			t.Errorf("SetRetentionRule = %v, want a FormatError that names c and its flag", err)
		}

		c.members[2].restartAs()
		c.ready()
		c.wantFormat(storage.LatestClusterFormat())
		if err := c.leader().running().SetRetentionRule(t.Context(), rule); err != nil {
			t.Errorf("SetRetentionRule after the upgrade: %v", err)
		}

		// A hold that comes too late must not make the member look too old.
		late := c.followers()[0]
		late.restartAs(holdUpgrade)
		c.ready()
		if got := late.running().reportedFormats()[clusterFormatKey]; got != uint32(storage.LatestClusterFormat()) {
			t.Errorf("the member reports format %d, want the latest", got)
		}
	})
}

func TestHold_NewClusterBeginsWithTheOldFormat(t *testing.T) {
	bubble(t, func(t *testing.T) { startOldCluster(t, holdUpgrade).wantFormat(storage.ClusterFormat7) })
}

func TestHold_KeepsTheFormatOfVersion0_5(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startOldCluster(t, beforeEndsHoldKey)
		c.addCrowd()
		c.ingest(testBatch(t, 1, 1, "gone", 5))
		c.ingest(testBatch(t, 2, 1, "stays", 3))
		for _, m := range c.members {
			m.restartAs(beforeEndsHoldKey)
			c.ready()
			m.restartAs(holdUpgrade)
			c.ready()
			m.wantArchive(true)
			snapshot(t, m)
		}
		c.wantFormat(storage.ClusterFormat8)

		if done, err := c.leader().running().Delete(t.Context(), Delete{Metric: "m", Nodes: []string{"gone"}}); err != nil || done.Values != 5 {
			t.Errorf("Delete = %+v, %v, want 5 values", done, err)
		}

		// An empty member does not know the format that it must hold, and needs a snapshot with an archive.
		c.add("z").start(holdUpgrade, func(o *Options) { o.BootstrapExpect = 0 })
		c.ready()
		c.awaitCounts(map[string]uint64{"stays": 3})
		c.wantFormat(storage.ClusterFormat8)

		for _, m := range c.members {
			m.restartAs()
			c.ready()
		}
		c.wantFormat(storage.ClusterFormat9)
	})
}
