package server_test

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

// A member of the previous release may not know a character of Unicode 16, so no entry has one while the upgrade is held.
func TestNewCharacters_NeedFormat10(t *testing.T) {
	const emoji, metric = "\U0001fae9", "m{a=\"\U0001fae9\"}"
	for _, isHeld := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			cluster := clustertest.Start(t, 1, clustertest.Options{Synctest: true, Raft: raftfsm.Options{HoldUpgrade: isHeld}})
			c, node, ctx := cluster.Client(), cluster.Server(0).Node(), t.Context()
			check := func(call string, err error) {
				t.Helper()
				if isHeld && (err == nil || !strings.Contains(err.Error(), "newer than Unicode 15")) || !isHeld && err != nil {
					t.Errorf("with the upgrade held: %v, %s = %v", isHeld, call, err)
				}
			}

			_, err := c.AddValues(ctx, "m{a=\"ü\"}", "世界", []int64{1}, nil, "")
			if err != nil {
				t.Fatal(err)
			}
			_, err = c.AddValues(ctx, metric, "n", []int64{1}, nil, "")
			check("AddValues of the metric", err)
			_, err = c.AddValues(ctx, "m", emoji, []int64{1}, nil, "")
			check("AddValues of the node", err)

			c.Recorder("n", client.RecorderOptions{}).AddInt(metric, 1)
			check("Flush", c.Flush(ctx))

			_, err = node.Quarantine(ctx, raftfsm.Quarantine{Metric: metric})
			check("Quarantine", err)
			_, err = node.Delete(ctx, raftfsm.Delete{Metric: metric})
			check("Delete", err)
			check("SetToken", node.SetToken(ctx, &storage.Token{Name: emoji, Role: "read"}))
		})
	}
}
