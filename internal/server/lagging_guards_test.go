package server

import (
	"errors"
	"slices"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/parts"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// A gateway may call Begin at one member, and continue at another that has applied less.
func TestLaggingFollower_PartsWaitOnlyForAHigherMinimumIndex(t *testing.T) {
	testenv.Long(t)
	withLaggingCluster(t, func(t *testing.T, c *laggingCluster) {
		c.lagAndWrite()
		begun := c.beginAtLeader()
		applied, _ := c.follower.raftNode.Store().Applied()

		service := parts.Service{Node: c.follower.raftNode, Reader: c.follower.reader}
		listNodes := func(minIndex uint64) (nodes []string, err error) {
			req := &dmtv1.ReadRequest{
				Kind: dmtv1.ReadRequest_NODE_IDS, MinIndex: minIndex,
				ClusterId: begun.GetClusterId(), Grid: begun.GetRetained(), Precision: begun.GetPrecision(),
			}
			err = service.Read(t.Context(), req, func(res *dmtv1.ReadResponse) error {
				for _, row := range res.GetRows() {
					nodes = append(nodes, row.GetText())
				}
				return nil
			})
			slices.Sort(nodes)
			return nodes, err
		}

		c.endLagSoon()
		nodes, err := listNodes(applied)
		if want := []string{"old-node"}; err != nil || !slices.Equal(nodes, want) {
			t.Errorf("Read from the applied index = %v, %v; want %v", nodes, err, want)
		}

		nodes, err = listNodes(applied + 1)
		if want := []string{"fresh-node", "old-node"}; err != nil || !slices.Equal(nodes, want) {
			t.Errorf("Read from the next index = %v, %v; want %v", nodes, err, want)
		}
	})
}

func TestLaggingFollower_ExplainHonoursTheReadLevel(t *testing.T) {
	testenv.Long(t)
	withLaggingCluster(t, func(t *testing.T, c *laggingCluster) {
		explain := func(read window.Read, maxStaleness time.Duration) (count uint64, err error) {
			q := window.Query{Metric: "lat{*}", Span: window.Last(time.Hour), Read: read, MaxStaleness: maxStaleness}
			e, err := query.Explain(t.Context(), c.follower.reader, window.ExplainQuery{Query: q}, time.Now())
			return e.All.Current.Count, err
		}
		c.lagAndWrite()
		time.Sleep(2 * time.Second)

		if count, err := explain(window.Stale, time.Minute); err != nil || count != 1 {
			t.Errorf("Explain at most a minute stale = %d values, %v; want 1", count, err)
		}
		if count, err := explain(window.Stale, time.Second); !errors.Is(err, raftfsm.ErrTooStale) {
			t.Errorf("Explain at most a second stale = %d values, %v; want %v", count, err, raftfsm.ErrTooStale)
		}

		c.endLagSoon()
		if count, err := explain(window.Linearizable, 0); err != nil || count != 2 {
			t.Errorf("linearizable Explain = %d values, %v; want 2", count, err)
		}
	})
}
