package server_test

import (
	"net/http"
	"net/url"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

func probePath(records ...string) string {
	return "/probe?" + url.Values{"record": records}.Encode()
}

func TestProbe_NeedsAReadToken(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		addAt(t, c, "lat", "web-1", time.Now().Unix()-60, 1)
		addAt(t, c, "secret", "web-1", time.Now().Unix()-60, 1, 2)
		anonymous := newAuthClient(t, c.Addr(0), nil)
		admin := anonymous.withToken(anonymous.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		limited := admin.withToken(admin.createToken(t, &dmtv1.Token{Name: "limited", Role: "read", Metrics: []string{"lat*"}}))
		monitor := admin.withToken(admin.createToken(t, &dmtv1.Token{Name: "monitor", Role: "metrics"}))

		probe := probePath("n=sum(increase(lat_count[5m]))", "hidden=sum(increase(secret_count[5m])) or vector(0)")
		f := func(caller authClient, path string, status int, texts ...string) {
			t.Helper()
			wantPage(t, &testClient{t: t, address: c.Addr(0), httpClient: &http.Client{Transport: caller}}, path, status, texts...)
		}
		f(admin, probe, http.StatusOK, "\nn 1\n", "\nhidden 2\n")
		f(limited, probe, http.StatusOK, "\nn 1\n", "\nhidden 0\n", `dmt_probe_warnings{record="hidden"} 1`)
		f(monitor, probe, http.StatusForbidden, "role")
		f(anonymous, probe, http.StatusUnauthorized, "authentication required")
		f(admin, "/probe", http.StatusBadRequest, "parameter is missing")
		f(monitor, "/metrics", http.StatusOK,
			`dmt_requests_total{code="ok",method="probe"} 2`, `dmt_requests_total{code="invalid_argument",method="probe"} 1`)
	})
}

func TestProbe_NeedsALeaderEvenForTheUpstream(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		address := startFakePrometheus(t).Listener.Addr().String()
		srv := startWithUpstream(t, address)
		other := startWithUpstream(t, address, srv.Addr())
		c, gateway := dial(t, srv.Addr()), dial(t, startGateway(t, withCluster("c0", srv.Addr())).Addr())
		time.Sleep(time.Minute) // the other member becomes a voter
		wantPage(t, c, probePath("n=cores"), http.StatusOK, `n{instance="web-1"} 4`)
		wantPage(t, gateway, probePath("n=1"), http.StatusOK, "\nn 1\n")

		other.Kill()
		time.Sleep(time.Minute)
		for _, path := range []string{probePath("n=cores"), probePath("n=1") + "&read=stale"} {
			wantPage(t, c, path, http.StatusServiceUnavailable, "leader")
			wantPage(t, gateway, path, http.StatusServiceUnavailable, "cluster c0")
		}
	})
}

func TestProbe_ClusterLabelOfARecordLeavesOthersUnchanged(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		c := dial(t, startGateway(t, nil, a, b).Addr())
		path := probePath(
			`one=sum(increase(lat_count{dmt_cluster="c0"}[5m]))`,
			`all=sum without (instance, node) (increase(lat_count[5m]))`,
			`each=sum by (dmt_cluster) (increase(lat_count[5m]))`,
		)
		wantPage(t, c, path, http.StatusOK, "\none 1\n", "\nall 3\n", `each{dmt_cluster="c0"} 1`, `each{dmt_cluster="c1"} 2`)
	})
}
