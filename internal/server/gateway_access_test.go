package server_test

import (
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/certs"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

// setToken gives a cluster a token with a known secret.
func (a authClient) setToken(t *testing.T, secret string, token *dmtv1.Token) error {
	hash := tokens.Hash(secret)
	_, err := a.tracker().SetToken(t.Context(), &dmtv1.SetTokenRequest{Token: token, SecretSha256: hash[:]})
	return err
}

// shareToken creates one token in several clusters.
func shareToken(t *testing.T, token *dmtv1.Token, admins ...authClient) string {
	t.Helper()
	secret := tokens.New()
	for _, admin := range admins {
		if err := admin.setToken(t, secret, token); err != nil {
			t.Fatal(err)
		}
	}
	return secret
}

func TestToken_SecretBelongsToOneToken(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		admin := newAuthClient(t, startCluster(t, 1).Addr(0), nil)
		admin = admin.withToken(shareToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}, admin))
		wantReason(t, admin.setToken(t, admin.secret, &dmtv1.Token{Name: "aaa", Role: "read"}), api.ReasonConflict, `"admin" has this secret`)
		reader := &dmtv1.Token{Name: "reader", Role: "read", Metrics: []string{"lat*"}}
		secret := shareToken(t, reader, admin, admin)
		wantReason(t, admin.setToken(t, secret, &dmtv1.Token{Name: "reader", Role: "read"}), api.ReasonConflict, `"reader" exists`)
	})
}

func TestGateway_EachClusterEnforcesItsTokens(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		addAt(t, b, `secret{plan="x"}`, "vault-1", time.Now().Unix()-60, 2)
		first, second := newAuthClient(t, a.Addr(0), nil), newAuthClient(t, b.Addr(0), nil)
		admin := shareToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}, first, second)
		first, second = first.withToken(admin), second.withToken(admin)
		limited := shareToken(t, &dmtv1.Token{Name: "limited", Role: "read", Metrics: []string{"lat*"}}, first, second)
		scraper := shareToken(t, &dmtv1.Token{Name: "scraper", Role: "metrics"}, first, second)
		local := shareToken(t, &dmtv1.Token{Name: "local", Role: "read"}, first)
		unequal := shareToken(t, &dmtv1.Token{Name: "unequal", Role: "read"}, first)
		if err := second.setToken(t, unequal, &dmtv1.Token{Name: "unequal", Role: "read", Metrics: []string{"other"}}); err != nil {
			t.Fatal(err)
		}
		prometheus := startFakePrometheus(t)
		g := newAuthClient(t, startGateway(t, func(o *server.GatewayOptions) {
			o.Upstream = upstream.Config{URL: prometheus.URL, Dial: memnet.Shared.DialContext}
		}, a, b).Addr(), nil)

		f := func(secret, metric, reason, text string) {
			t.Helper()
			_, err := g.withToken(secret).tracker().Query(t.Context(), &dmtv1.QueryRequest{Metric: metric, Partial: new(true)})
			wantReason(t, err, reason, text)
		}
		f(limited, "lat", "", "")
		f("", "lat", api.ReasonNeedsCredentials, "cluster c0")
		f(local, `lat{dmt_cluster="c0"}`, "", "")
		f(local, "lat", api.ReasonBadToken, "cluster c1")
		f(unequal, "lat", api.ReasonClusterIncompatible, "other metrics")

		reads := []string{
			"/", "/senders", "/cluster", "/changes", "/metric?metric=lat", "/plot.svg?metric=lat",
			"/api/v1/labels", "/api/v1/metadata", "/api/v1/label/node/values",
			"/api/v1/label/__name__/values", "/api/v1/series?match[]=" + url.QueryEscape(`{node!=""}`), "/api/v1/rules",
			instantQuery("sum(increase(lat_count[5m]))"), instantQuery("cores"), instantQuery(`cores{dmt_cluster="none"}`),
			probePath("n=increase(lat_count[5m])", "c=cores"),
		}
		for _, path := range append(reads, "/metrics", "/dmt.v1.Tracker/Metrics", "/dmt.v1.Tracker/Status", "/dmt.v1.Tracker/Delete") {
			for _, secret := range []string{"", tokens.New()} {
				if g.withToken(secret).requestDenial(t, path) == "" {
					t.Errorf("%s is served to the secret %q", path, secret)
				}
			}
			if denial := g.withToken(admin).requestDenial(t, path); denial != "" {
				t.Errorf("%s is denied to the admin: %s", path, denial)
			}
		}
		contactNone := &dmtv1.StatusRequest{Clusters: new(api.ContactNone)}
		if status := messageOf(g.tracker().Status(t.Context(), contactNone)).GetGateway(); status == nil || len(status.GetClusters()) > 0 {
			t.Errorf("status without a token = %v, want a gateway without clusters", status)
		}
		prometheus.takeLastRequest()
		reader := &testClient{t: t, address: strings.TrimPrefix(g.baseURL, "http://"), httpClient: &http.Client{Transport: g.withToken(limited)}}
		for _, path := range reads {
			if _, body := reader.get(path); strings.Contains(body, "vault-1") || strings.Contains(body, "secret") || strings.Contains(body, `"plan"`) {
				t.Errorf("%s shows a hidden metric: %s", path, body)
			}
		}
		if got := prometheus.takeLastRequest(); got != "" {
			t.Errorf("the limited token reached the upstream with %s", got)
		}
		_, err := g.withToken(limited).tracker().AddValues(t.Context(), &dmtv1.AddValuesRequest{Metric: "lat", Values: []int64{1}})
		if connect.CodeOf(err) != connect.CodePermissionDenied {
			t.Errorf("write with a read token: %v, want a denial", err)
		}

		// An outage of all clusters must show in the gateway's metrics, which must stay protected.
		for range 2 {
			if denial := g.withToken(scraper).requestDenial(t, "/metrics"); denial != "" {
				t.Errorf("/metrics is denied to the scraper: %s", denial)
			}
			a.Partition(0)
			b.Partition(0)
		}
		a.Kill(0)
		b.Kill(0)
		reader.httpClient.Transport = g.withToken(scraper)
		wantPage(t, reader, "/metrics", http.StatusOK, `dmt_gateway_calls_total{`)
		wantPage(t, reader, "/readyz", http.StatusServiceUnavailable, "no cluster is ready")
		reader.httpClient.Transport = g
		wantPage(t, reader, "/metrics", http.StatusServiceUnavailable, "unavailable")
	})
}

func TestGateway_UpstreamNeedsAllClusters(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		guarded, open := startTwoClusters(t)
		secret := shareToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}, newAuthClient(t, guarded.Addr(0), nil))
		address := startGateway(t, func(o *server.GatewayOptions) {
			o.Upstream = upstream.Config{URL: startFakePrometheus(t).URL, Dial: memnet.Shared.DialContext}
		}, guarded, open).Addr()
		f := func(secret, path string, isServed bool) {
			t.Helper()
			c := &testClient{t: t, address: address, httpClient: &http.Client{Transport: newAuthClient(t, address, nil).withToken(secret)}}
			if _, body := c.get(path); isServed != (strings.Contains(body, `"4"]`) || strings.Contains(body, "theirs")) {
				t.Errorf("%s = %s, want the upstream's data: %v", path, body, isServed)
			}
		}
		f("", instantQuery(`cores{dmt_cluster=~"c1|"}`), false)
		f("", instantQuery("cores"), false)
		guarded.Kill(0)
		f("", instantQuery("cores")+"&partial=true", false)
		guarded.Restart(0)
		open.Kill(0)
		f(secret, instantQuery("cores"), false)
		f(secret, instantQuery("cores")+"&partial=true", true)
		f(secret, "/api/v1/rules", true)
	})
}

func TestGateway_TLSNeedsAToken(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		dir := makeCA(t)
		if err := certs.MakeGateway(dir, "gateway", []string{"127.0.0.1"}, time.Hour); err != nil {
			t.Fatal(err)
		}
		authority := filepath.Join(dir, certs.AuthorityCert)
		own, err := certs.OpenServer(certs.Files{Cert: filepath.Join(dir, "gateway.crt"), Key: filepath.Join(dir, "gateway.key"), CA: authority})
		if err != nil {
			t.Fatal(err)
		}
		ca, err := certs.Open(certs.Files{CA: authority})
		if err != nil {
			t.Fatal(err)
		}
		member := startReady(t, server.Options{Certificates: loadKeyPair(t, dir, "member")})
		g := startGateway(t, func(o *server.GatewayOptions) {
			withCluster("c0", member.Addr())(o)
			o.Certificates, o.ClusterCA = own, ca
		})
		f := func(c authClient, reason string) {
			t.Helper()
			_, err := c.tracker().Metrics(t.Context(), new(dmtv1.MetricsRequest))
			wantReason(t, err, reason, "")
		}
		withCertificate := loadKeyPair(t, dir, "client").Client()
		f(newAuthClient(t, g.Addr(), ca.Client()), api.ReasonNeedsCredentials)
		f(newAuthClient(t, g.Addr(), withCertificate), api.ReasonNeedsCredentials)
		secret := newAuthClient(t, member.Addr(), withCertificate).createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		f(newAuthClient(t, g.Addr(), ca.Client()).withToken(secret), "")
		f(newAuthClient(t, g.Addr(), nil).withToken(secret), api.ReasonNeedsTLS)
	})
}

// A gateway of 0.11.0 expects all deletes with the names. A limited token gets none, because they may describe other nodes.
func TestRead_ListsDeletesOnlyForAnUnlimitedToken(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		admin := newAuthClient(t, c.Addr(0), nil)
		nodes := []string{"a", "b", "c"}
		for _, node := range nodes {
			addAt(t, c, "lat", node, time.Now().Unix()-60, 1)
		}
		admin = admin.withToken(shareToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}, admin))
		limited := admin.withToken(shareToken(t, &dmtv1.Token{Name: "limited", Role: "read", Metrics: []string{"lat"}}, admin))
		for _, node := range nodes {
			messageOf(admin.tracker().Delete(t.Context(), &dmtv1.DeleteRequest{Metric: "lat", Nodes: []string{node}}))
		}

		f := func(caller authClient, req *dmtv1.ReadRequest, want int) {
			t.Helper()
			member := dmtv1connect.NewFederationClient(&http.Client{Transport: caller}, caller.baseURL)
			begun := messageOf(member.Begin(t.Context(), new(dmtv1.BeginRequest)))
			req.Kind, req.Filter = dmtv1.ReadRequest_NAMES, &dmtv1.SeriesFilter{Names: &dmtv1.Texts{Texts: []string{"lat"}}}
			req.ClusterId, req.Grid, req.Precision = begun.GetClusterId(), begun.GetRetained(), begun.GetPrecision()
			if req.GetDeletes() {
				req.Filter.Span = &dmtv1.TimeSpan{From: 0, To: time.Now().Unix()}
			}

			deleted := make(map[string]bool)
			stream := messageOf(member.Read(t.Context(), req))
			for stream.Receive() {
				list := stream.Msg().GetHead().GetNotes()["lat"].GetExclusions()
				for _, row := range stream.Msg().GetRows() {
					list = append(list, row.GetDelete())
				}
				for _, d := range list {
					for _, node := range d.GetNodes() {
						deleted[node] = true
					}
				}
			}
			if err := stream.Err(); err != nil || len(deleted) != want {
				t.Errorf("Read(%v) has the deletes of %v (%v), want %d", req, deleted, err, want)
			}
		}
		f(admin, &dmtv1.ReadRequest{}, 3)
		f(admin, &dmtv1.ReadRequest{NewestDelete: true}, 1)
		f(admin, &dmtv1.ReadRequest{Deletes: true}, 3)
		f(limited, &dmtv1.ReadRequest{}, 0)
		f(limited, &dmtv1.ReadRequest{Deletes: true}, 0)
	})
}
