package server_test

import (
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// From the moment at which the leader dies or hangs until after the election, the others list exactly that member
// as not reachable, and never claim that the quorum is lost.
func TestClusterPage_BlamesOnlyTheFailedLeader(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*clustertest.Cluster, int){"dead": (*clustertest.Cluster).Kill, "hung": (*clustertest.Cluster).Partition} {
		for _, timeoutScale := range []float64{1, 3} {
			t.Run(fmt.Sprint(name, timeoutScale), func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					cluster := startCluster(t, 3, clustertest.Options{Raft: raftfsm.Options{TimeoutScale: timeoutScale}})
					leader := cluster.Leader()
					id := cluster.Server(leader).Node().ID()
					followers := []*testClient{dial(t, cluster.Addr((leader+1)%3)), dial(t, cluster.Addr((leader+2)%3))}
					fail(cluster, leader)

					for i := range 1000 {
						_, body := followers[i%2].get("/cluster")
						_, body, _ = strings.Cut(body, "<h1>")
						isBlamed := strings.Count(body, "not reachable") == 1 && strings.Contains(body, "<td>"+id+`</td><td class="bad">`)
						if !isBlamed || strings.Contains(body, ", leader "+id) || strings.Contains(body, "no quorum") || strings.Contains(body, `class="good"`) {
							t.Fatalf("page %d after the failure of %s:\n%s", i, id, body)
						}

						// The new leader raises this alarm once it has finished its own checks.
						if strings.Contains(body, "Writes work, but") && strings.Contains(body, "does not answer") {
							return
						}
						time.Sleep(200 * time.Millisecond)
					}
					t.Error("the page never says that writes work again")
				})
			})
		}
	}
}

func TestClusterPage_SaysThatWritesFailWithoutAQuorum(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		c := dial(t, cluster.Addr(0))
		wantPage(t, c, "/cluster", http.StatusOK, `"good">Writes work.`)

		cluster.Kill(1)
		cluster.Kill(2)
		time.Sleep(5 * time.Second)
		wantPage(t, c, "/cluster", http.StatusOK, "Writes fail on m1.", "m1 reaches 1 of 3 voters")
	})
}

// A full disk stops all writes. A gateway keeps the details of that alarm, and a scoped token learns of the stop.
func TestClusterPage_SaysThatAnAlarmStopsWrites(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		full := startCluster(t, 1, clustertest.Options{Raft: raftfsm.Options{MinFreeDisk: math.MaxInt64 / 8}})
		time.Sleep(5 * time.Second)
		const reason = "too few voters have enough free disk space"
		wantPage(t, dial(t, full.Addr(0)), "/cluster", http.StatusOK, "Writes fail.</strong> The cause is the alarm disk_full.", reason)

		gateway := startGateway(t, func(o *server.GatewayOptions) { o.WriteTo = "c1" }, startCluster(t, 1), full)
		wantPage(t, dial(t, gateway.Addr()), "/cluster", http.StatusOK, "Writes through this gateway fail.",
			`Cluster c0: <strong class="good">Writes work.`, `Cluster c1: <strong class="bad">Writes fail.`,
			"Alarm: disk_full: in cluster c1: writes are rejected: "+reason)

		admin := newAuthClient(t, full.Addr(0), nil)
		admin = admin.withToken(shareToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}, admin))
		scoped := admin.withToken(shareToken(t, &dmtv1.Token{Name: "team", Role: "read", Metrics: []string{"lat"}}, admin))
		res, err := scoped.tracker().Status(t.Context(), &dmtv1.StatusRequest{})
		if err != nil || res.GetWriteStop() != "disk_full" {
			t.Errorf("stop of writes for a scoped token = %q, %v, want disk_full", res.GetWriteStop(), err)
		}
	})
}

// The leader and one follower hang. The other follower tries both, and responds before the gateway gives up.
func TestClusterPage_OfAGatewayListsMembersWhenAPartitionBegins(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3, clustertest.Options{Raft: raftfsm.Options{TimeoutScale: 5}})
		leader := cluster.Leader()
		survivor := cluster.Addr((leader + 1) % 3)
		gateway := dial(t, startGateway(t, withCluster("c0", survivor)).Addr())
		cluster.Partition(leader)
		cluster.Partition((leader + 2) % 3)

		wantPage(t, gateway, "/cluster", http.StatusOK, "reaches 1 of 3 voters")
	})
}

// The first page is searched as the user types, so it must not wait for an election.
func TestFirstPage_DoesNotWaitForALeaderThatHangs(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3, clustertest.Options{Raft: raftfsm.Options{TimeoutScale: 5}})
		leader := cluster.Leader()
		follower := dial(t, cluster.Addr((leader+1)%3))
		cluster.Partition(leader)

		start := time.Now() // fake time
		wantPage(t, follower, "/", http.StatusOK, "may be out of date")
		if took := time.Since(start); took >= 2*time.Second {
			t.Errorf("the first page took %v, want less than 2s", took)
		}
	})
}

// Members that hang delay a status only until their first periodic health check has failed.
func TestStatus_DoesNotCheckMembersTwice(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		cluster.Partition(1)
		cluster.Partition(2)
		time.Sleep(5 * time.Second)

		start := time.Now() // fake time
		res, err := cluster.Server(0).Status(t.Context(), &dmtv1.StatusRequest{})
		if took := time.Since(start); err != nil || took > 0 || !slices.Contains(res.GetAlarms(), "no_leader") {
			t.Errorf("Status = %v, %v after %v, want no_leader at once", res.GetAlarms(), err, took)
		}
	})
}
