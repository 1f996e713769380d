package gateway

import (
	"context"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

// These are the outcomes of a permission check, in a cluster and in the gateway.
const (
	accessGranted  connect.Code = 0
	accessDenied                = connect.CodePermissionDenied
	accessNoToken               = connect.CodeUnauthenticated
	accessNoAnswer              = connect.CodeUnavailable
)

// decidingMember answers every permission check with a connect.Code.
type decidingMember struct {
	dmtv1connect.UnimplementedFederationHandler
	code atomic.Uint32
}

func (m *decidingMember) Identify(context.Context, *dmtv1.IdentifyRequest) (*dmtv1.IdentifyResponse, error) {
	if code := connect.Code(m.code.Load()); code != accessGranted {
		return nil, api.Error(code, api.Detail(code.String(), "", ""), "not granted")
	}
	return new(dmtv1.IdentifyResponse), nil
}

// startDecidingClusters starts a gateway of two clusters. The returned function sets their decisions,
// and returns that of the gateway.
func startDecidingClusters(t *testing.T) func(route.Permission, [2]connect.Code) connect.Code {
	t.Helper()
	network := new(memnet.Network)
	cfg := Config{Timeout: time.Minute, Dial: network.Dial, ObserveCall: func(string, string, time.Duration, int) {}}

	var members [2]decidingMember
	for i, name := range []string{"eu", "us"} {
		l, err := network.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		_, handler := dmtv1connect.NewFederationHandler(&members[i])
		server := &http.Server{Handler: statingRelease(handler)}
		go server.Serve(l)
		t.Cleanup(func() { server.Close() })

		cfg.Clusters = append(cfg.Clusters, Cluster{Name: name, Addresses: []string{l.Addr().String()}})
	}

	g, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(g.Close)

	return func(permission route.Permission, decisions [2]connect.Code) connect.Code {
		for i, code := range decisions {
			members[i].code.Store(uint32(code))
		}
		if err := g.Authorize(t.Context(), permission); err != nil {
			return connect.CodeOf(err)
		}
		return accessGranted
	}
}

// A cluster without tokens grants everything. It must not open the gateway of a cluster that has tokens.
func TestAuthorize_NeedsAGrantAndNoDenial(t *testing.T) {
	for name, permission := range map[string]route.Permission{"admin": route.Admin, "monitor": route.Monitor} {
		for _, c := range []struct {
			clusters [2]connect.Code
			want     connect.Code
		}{
			{[2]connect.Code{accessGranted, accessGranted}, accessGranted},
			{[2]connect.Code{accessGranted, accessNoAnswer}, accessGranted},
			{[2]connect.Code{accessGranted, accessDenied}, accessDenied},
			{[2]connect.Code{accessDenied, accessGranted}, accessDenied},
			{[2]connect.Code{accessGranted, accessNoToken}, accessNoToken},
			{[2]connect.Code{accessNoAnswer, accessDenied}, accessDenied},
			{[2]connect.Code{accessNoAnswer, accessNoAnswer}, accessNoAnswer},
		} {
			synctest.Test(t, func(t *testing.T) {
				authorize := startDecidingClusters(t)
				if got := authorize(permission, c.clusters); got != c.want {
					t.Errorf("Authorize(%s) with the decisions %v = %v, want %v", name, c.clusters, got, c.want)
				}
			})
		}
	}
}

func TestAuthorize_RemembersOnlyAMonitorGrantUntilADenial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		authorize := startDecidingClusters(t)
		granted := [2]connect.Code{accessGranted, accessGranted}
		outage := [2]connect.Code{accessNoAnswer, accessNoAnswer}

		for i, step := range []struct {
			permission route.Permission
			clusters   [2]connect.Code
			want       connect.Code
		}{
			{route.Admin, granted, accessGranted},
			{route.Monitor, granted, accessGranted},
			{route.Admin, outage, accessNoAnswer},
			{route.Monitor, outage, accessGranted},
			{route.Monitor, [2]connect.Code{accessGranted, accessDenied}, accessDenied},
			{route.Monitor, outage, accessNoAnswer},
		} {
			if got := authorize(step.permission, step.clusters); got != step.want {
				t.Errorf("step %d: Authorize with the decisions %v = %v, want %v", i, step.clusters, got, step.want)
			}
		}
	})
}

func TestAuthorize_WithholdsTheTokenIfTLSIsRequired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := new(memnet.Network)
		l, err := network.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		var requests atomic.Int64
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			requests.Add(1)
			if token := r.Header.Get("Authorization"); token != "" {
				t.Errorf("%s has the token %q", r.URL.Path, token)
			}
			http.Error(w, api.NeedsTLSMessage, http.StatusUnauthorized)
		})}
		go server.Serve(l)
		defer server.Close()

		g, err := New(Config{
			Timeout: time.Minute, Clusters: []Cluster{{Name: "eu", Addresses: []string{"member:7171"}}},
			Dial:        func(ctx context.Context, _ string) (net.Conn, error) { return network.Dial(ctx, l.Addr().String()) },
			ObserveCall: func(string, string, time.Duration, int) {},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer g.Close()

		ctx := auth.WithCredentials(t.Context(), auth.Credentials{}.WithSecret("dmt_1"))
		if err := g.Authorize(ctx, route.Admin); err == nil || requests.Load() == 0 {
			t.Errorf("Authorize = %v after %d requests, want a denial", err, requests.Load())
		}
	})
}
