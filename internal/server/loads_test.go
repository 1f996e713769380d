package server_test

import (
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/ledger"
)

// The leader trusts a request that a follower forwards, so the follower must check the token.
func TestLoads_ConcernOnlyWhatTheTokenMayWrite(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		time.Sleep(time.Minute) // the newest cluster format is enabled
		admin := newAuthClient(t, c.Addr(c.Leader()), nil)
		admin.secret = admin.createToken(t, &dmtv1.Token{Name: "admin", Role: tokens.RoleAdmin})
		addresses := append(c.Addrs(), startGateway(t, nil, c).Addr())

		var id uint64
		f := func(token *dmtv1.Token, nodes []string, want rejection) {
			t.Helper()
			secret := admin.createToken(t, token)
			for _, address := range addresses {
				tracker := newAuthClient(t, address, nil).withToken(secret).tracker()
				read, err := tracker.ReadLoads(t.Context(), &dmtv1.ReadLoadsRequest{Name: "m", To: 60, Nodes: nodes})
				if got := rejectionOf(err); got != want {
					t.Errorf("ReadLoads of %q at %s with the token %v = %v, want %v", nodes, address, token, got, want)
				}

				id++
				req := &dmtv1.WriteLoadsRequest{Name: "m", Records: []*dmtv1.LoadRecord{{Id: id}}}
				for _, node := range nodes {
					req.Nodes = append(req.Nodes, &dmtv1.NodeCovers{Node: node, Covers: []*dmtv1.Cover{{From: 1, To: 2}}})
				}
				for i, n := range read.GetNodes() {
					req.Nodes[i].Version = n.GetVersion()
				}
				res, err := tracker.WriteLoads(t.Context(), req)
				if got := rejectionOf(err); got != want || res.GetHasChanged() {
					t.Errorf("WriteLoads of %q at %s with the token %v = %v, %v, want %v", nodes, address, token, res, got, want)
				}
			}
		}

		a, ok, limited := []string{"a"}, rejection{code: "ok"}, rejection{code: "permission_denied", reason: api.ReasonLimited}
		f(&dmtv1.Token{Name: "all", Role: tokens.RoleWrite}, a, ok)
		f(&dmtv1.Token{Name: "own", Role: tokens.RoleWrite, Metrics: []string{"m"}, Nodes: a}, a, ok)
		f(&dmtv1.Token{Name: "metric", Role: tokens.RoleWrite, Metrics: []string{"x"}}, a, limited)
		f(&dmtv1.Token{Name: "records", Role: tokens.RoleWrite, Metrics: []string{"x"}}, nil, limited)
		f(&dmtv1.Token{Name: "node", Role: tokens.RoleWrite, Nodes: a}, []string{"a", "b"}, limited)
		f(&dmtv1.Token{Name: "reader", Role: tokens.RoleRead}, a, rejection{code: "permission_denied", reason: api.ReasonRole})
	})
}

func TestGateway_ReadLoadsAddsTheValuesOfOtherClusters(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		home, other := startCluster(t, 1), startCluster(t, 1)
		now := time.Now().Unix()
		for i := range int64(ledger.MaxRuns) {
			addAt(t, home, "m", "a", now-20*i, 1)
			addAt(t, other, "m", "a", now-1000-20*i, 1)
		}

		// The ledger of the other cluster hides none of its values.
		covers := []*dmtv1.Cover{{From: now - 2000, To: now}}
		_, err := dial(t, other.Addr(0)).tracker().WriteLoads(t.Context(), &dmtv1.WriteLoadsRequest{Name: "m", Nodes: []*dmtv1.NodeCovers{{Node: "a", Covers: covers}}})
		if err != nil {
			t.Fatal(err)
		}

		g := dial(t, startGateway(t, nil, home, other).Addr())
		f := func(wantOther bool, wantMissing string) {
			t.Helper()
			res, err := g.tracker().ReadLoads(t.Context(), &dmtv1.ReadLoadsRequest{Name: "m", From: now - 2000, To: now + 1, Nodes: []string{"a"}})
			if err != nil {
				t.Fatal(err)
			}

			runs, missing := res.GetNodes()[0].GetOthers(), strings.Join(res.GetMissingClusters(), "")
			if len(runs) != ledger.MaxRuns || (runs[0].GetFrom() < now-1000) != wantOther || len(res.GetNodes()[0].GetCovers()) > 0 {
				t.Errorf("ReadLoads = %v, want %d runs and no cover, and the other cluster's values: %v", res, ledger.MaxRuns, wantOther)
			}
			if !strings.Contains(missing, wantMissing) || (missing == "") != (wantMissing == "") {
				t.Errorf("missing clusters = %q, want %q", missing, wantMissing)
			}
		}
		f(true, "")

		newAuthClient(t, other.Addr(0), nil).createToken(t, &dmtv1.Token{Name: "admin", Role: tokens.RoleAdmin})
		f(false, "")

		other.Kill(0)
		f(false, other.Addr(0))
	})
}
