package integration

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// clientPreferring returns a client whose first address and preferred member is the given member.
func clientPreferring(t *testing.T, c *clustertest.Cluster, first int) *client.Client {
	t.Helper()
	addrs := c.Addrs()
	addrs[0], addrs[first] = addrs[first], addrs[0]
	cl, err := client.New(addrs, client.Options{HTTPClient: inMemoryHTTP()})
	if err != nil {
		t.Fatal(err)
	}
	clienthook.Of(cl).BeginWith(addrs[0])
	t.Cleanup(func() {
		if err := cl.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return cl
}

// If the first member knows no leader or does not respond, Status uses a member that knows the
// leader.
func TestStatus_PrefersMembersThatKnowALeader(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		f := func(name string, first int) {
			t.Helper()
			cl := clientPreferring(t, cluster, first)
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			defer cancel()
			began := time.Now()
			st, err := cl.Status(ctx)
			if err != nil || st.LeaderID == "" || st.Address == cluster.Addr(first) {
				t.Errorf("%s: Status = %+v, %v; want one with a leader", name, st, err)
			}
			if took := time.Since(began); took > 4*time.Second {
				t.Errorf("%s: Status took %v", name, took)
			}
			// The next request goes straight to that member.
			began = time.Now()
			if _, err := cl.Metrics(ctx, window.Linearizable); err != nil || time.Since(began) > 4*time.Second {
				t.Errorf("%s: Metrics after %v: %v", name, time.Since(began), err)
			}
		}
		cut := cluster.Follower()
		cluster.Partition(cut)
		f("cut off from everybody", cut)
		cluster.Heal()

		// A member without a quorum responds, but knows no leader.
		lonely := startCluster(t, 2)
		lonely.Kill(1)
		alone := clientAt(t, lonely.Addr(0))
		tick := time.NewTicker(20 * time.Millisecond)
		defer tick.Stop()
		for until := time.Now().Add(time.Minute); ; <-tick.C {
			st, err := alone.Status(t.Context())
			if err == nil && st.LeaderID == "" && st.FailuresTolerated == -1 {
				break
			}
			if time.Now().After(until) {
				t.Fatalf("Status of a member without a quorum = %+v, %v", st, err)
			}
		}
		both, err := client.New([]string{lonely.Addr(0), cluster.Addr(0)}, client.Options{HTTPClient: inMemoryHTTP()})
		if err != nil {
			t.Fatal(err)
		}
		defer both.Close(t.Context())
		clienthook.Of(both).BeginWith(lonely.Addr(0))
		if st, err := both.Status(t.Context()); err != nil || st.Address != cluster.Addr(0) {
			t.Errorf("Status = %+v, %v; want that of the member with a leader", st, err)
		}
	})
}

func TestReach_FailsFastWithoutListener(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, err := memnet.Shared.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		address := l.Addr().String()
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
		cl := clientAt(t, address)
		began := time.Now()
		err = cl.Reach(t.Context())
		if !errors.Is(err, client.ErrUnavailable) || !errors.Is(err, syscall.ECONNREFUSED) || !strings.Contains(err.Error(), "no member is listening") {
			t.Errorf("Reach = %v, want ErrUnavailable and that the connection was refused", err)
		}
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("Reach took %v", took)
		}
	})
}
