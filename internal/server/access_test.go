package server_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/tokens"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// authClient sends requests with an optional bearer token.
type authClient struct {
	http   *http.Client
	base   string
	secret string
}

func (a authClient) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	if a.secret != "" {
		r.Header.Set("Authorization", "Bearer "+a.secret)
	}
	return a.http.Transport.RoundTrip(r)
}

func (a authClient) tracker() dmtv1connect.TrackerClient {
	return dmtv1connect.NewTrackerClient(&http.Client{Transport: a}, a.base)
}

func (a authClient) as(secret string) authClient {
	a.secret = secret
	return a
}

func newAuthClient(t testing.TB, addr string, config *tls.Config) authClient {
	transport := &http.Transport{DialContext: networkOf(t).DialContext, TLSClientConfig: config}
	t.Cleanup(transport.CloseIdleConnections)
	scheme := "http"
	if config != nil {
		scheme = "https"
	}
	return authClient{http: &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}, base: scheme + "://" + addr}
}

// makeToken makes a token and returns its secret.
func (a authClient) makeToken(t testing.TB, token *dmtv1.Token) string {
	t.Helper()
	secret := tokens.New()
	hash := tokens.Hash(secret)
	if _, err := a.tracker().SetToken(t.Context(), connect.NewRequest(&dmtv1.SetTokenRequest{Token: token, SecretSha256: hash[:]})); err != nil {
		t.Fatalf("token %s: %v", token.GetName(), err)
	}
	return secret
}

// authFailure describes a failed authentication or authorization, or returns "".
func authFailure(t testing.TB, res *http.Response) string {
	t.Helper()
	defer res.Body.Close()
	body, err := io.ReadAll(io.LimitReader(res.Body, 1<<20))
	if err != nil {
		t.Errorf("%s: %v", res.Request.URL, err)
	}
	switch {
	case res.StatusCode == http.StatusSeeOther && strings.HasPrefix(res.Header.Get("Location"), "./login?to="):
		return "login"
	case res.StatusCode == http.StatusUnauthorized, res.StatusCode == http.StatusForbidden:
		return fmt.Sprintf("%d %s", res.StatusCode, body)
	}
	return ""
}

// Every path of the port, asked with every kind of credential.
func TestSurface_WhoMayAsk(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		surface := server.Surface(t)
		services := dmtv1.File_dmt_v1_tracker_proto.Services()
		for i := range services.Len() {
			all := "/" + string(services.Get(i).FullName()) + "/"
			for k := range services.Get(i).Methods().Len() {
				path := all + string(services.Get(i).Methods().Get(k).Name())
				if surface[path] == nil {
					surface[path] = surface[all]
				}
				if surface[path] == nil {
					t.Errorf("%s has no row", path)
				}
			}
		}
		dir := makeCA(t)
		srv, err := startServer(t, server.Options{Listen: "127.0.0.1:0", Certificates: loadKeyPair(t, dir, "member"), Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1}})
		if err != nil {
			t.Fatal(err)
		}
		defer srv.Kill()
		if err := srv.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		nobody := loadKeyPair(t, dir, "client").Client()
		nobody.GetClientCertificate = nil
		member, client, none := newAuthClient(t, srv.Addr(), loadKeyPair(t, dir, "member").Client()), newAuthClient(t, srv.Addr(), loadKeyPair(t, dir, "client").Client()), newAuthClient(t, srv.Addr(), nobody)
		who := map[string]authClient{"none": none, "malformed": none.as("dmt_\"x"), "member": member, "client": client}
		who["admin"] = none.as(client.makeToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})) // the first one, by who has a certificate
		for _, role := range []string{"read", "write", "metrics"} {
			who[role] = none.as(who["admin"].makeToken(t, &dmtv1.Token{Name: role, Role: role}))
		}
		expires := time.Now().Add(3 * time.Second)
		who["expired"] = none.as(who["admin"].makeToken(t, &dmtv1.Token{Name: "expired", Role: "admin", Expires: timestamppb.New(expires)}))
		who["revoked"] = none.as(who["admin"].makeToken(t, &dmtv1.Token{Name: "revoked", Role: "admin"}))
		if _, err := who["admin"].tracker().RevokeToken(t.Context(), connect.NewRequest(&dmtv1.RevokeTokenRequest{Name: "revoked"})); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Until(expires))

		for path, may := range surface {
			if strings.HasPrefix(path, "/grpc") {
				continue // of libraries, for gRPC only
			}
			method, body := http.MethodGet, ""
			if strings.HasPrefix(path, "/dmt.v1.") {
				method, body = http.MethodPost, "{}"
			}
			for name, a := range who {
				ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
				want := slices.Contains(may, name) || name == "client" && slices.Contains(may, "none")
				if path == dmtv1connect.TrackerBackupProcedure { // JSON cannot hold it
					stream, err := a.tracker().Backup(ctx, connect.NewRequest(&dmtv1.BackupRequest{}))
					if err != nil {
						t.Fatal(err)
					}
					stream.Receive()
					if code := connect.CodeOf(stream.Err()); (code != connect.CodeUnauthenticated && code != connect.CodePermissionDenied) != want {
						t.Errorf("%s as %s: %v, want it to be allowed: %v", path, name, stream.Err(), want)
					}
					cancel()
					continue
				}
				req, err := http.NewRequestWithContext(ctx, method, a.base+path, strings.NewReader(body))
				if err != nil {
					t.Fatal(err)
				}
				req.Header.Set("Content-Type", "application/json")
				res, err := a.RoundTrip(req)
				if err != nil {
					t.Fatalf("%s as %s: %v", path, name, err)
				}
				got := authFailure(t, res)
				cancel()
				if (got == "") != want {
					t.Errorf("%s as %s: %q, want it to be allowed: %v", path, name, got, want)
				}
			}
		}
		res, err := none.http.Get(none.base + "/dmt.v2.Other/Thing")
		if err != nil {
			t.Fatal(err)
		}
		if res.Body.Close(); res.StatusCode != http.StatusNotFound {
			t.Errorf("a path without a row: %s", res.Status)
		}
	})
}

// A limited token shows and takes nothing beside what it is for, in no way.
func TestToken_Limited(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		all := newAuthClient(t, c.Addr(0), nil)
		admin := all.as(all.makeToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		reader := all.as(admin.makeToken(t, &dmtv1.Token{Name: "reader", Role: "read", Metrics: []string{"lat*"}}))
		writer := all.as(admin.makeToken(t, &dmtv1.Token{Name: "writer", Role: "write", Metrics: []string{"lat*"}, Nodes: []string{"web-*"}}))
		call := func(a authClient, method, body string) string {
			t.Helper()
			req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, a.base+"/dmt.v1.Tracker/"+method, strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Content-Type", "application/json")
			res, err := a.RoundTrip(req)
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			answer, err := io.ReadAll(res.Body)
			if err != nil {
				t.Fatal(err)
			}
			return fmt.Sprint(res.StatusCode, " ", string(answer))
		}
		f := func(a authClient, method, body, want string) {
			t.Helper()
			if got := call(a, method, body); !strings.Contains(got, want) {
				t.Errorf("%s %s: %s, want %s", method, body, got, want)
			}
		}
		f(writer, "AddValues", `{"metric":"latency{route=\"/\"}","node":"web-1","values":[1]}`, "200 ")
		f(writer, "AddValues", `{"metric":"latency","node":"db-1","values":[1]}`, `"reason":"limited"`)
		f(writer, "AddValues", `{"metric":"salary","node":"web-1","values":[1]}`, `"reason":"limited"`)
		f(writer, "Ingest", `{"batches":[{"producer":"AAAAAAAAAAAAAAAAAAAAAQ==","seq":1,"entries":[{"metric":"latency","node":"db-1"}]}]}`, `"reason":"limited"`)
		f(writer, "Query", `{"metric":"latency"}`, `"reason":"role"`)
		curious := all.as(admin.makeToken(t, &dmtv1.Token{Name: "curious", Role: "read"}))
		f(curious, "HandInStreams", `{"streams":[{"stream":"AAECAwQFBgcICQoLDA0ODw=="}]}`, "200 ")
		f(curious, "HandInStreams", `{"streams":[{"stream":"AAECAwQFBgcICQoLDA0ODw==","memory":"EQEB"}]}`, `"reason":"role"`)
		f(admin, "AddValues", `{"metric":"salary","node":"secret-host","values":[1]}`, "200 ")
		f(admin, "Quarantine", `{"metric":"salary","node":["secret-host"],"reason":"hush"}`, " ")
		f(reader, "Query", `{"metric":"latency{*}","last":"1h"}`, `"count":"1"`)
		f(reader, "MatchNodes", `{"metric":"salary"}`, `"reason":"role"`)
		f(admin, "MatchNodes", `{"metric":"salary"}`, `"names":["secret-host"]`)
		for _, ask := range [][2]string{
			{"Metrics", `{}`}, {"Query", `{"metric":"salary"}`}, {"Query", `{"metric":"salary{*}"}`}, {"Nodes", `{"metric":"salary"}`},
			{"Quarantines", `{}`}, {"Status", `{}`}, {"Outliers", `{"metric":"salary"}`}, {"Sketches", `{"metric":"salary"}`}, {"Sketches", `{"metric":"salary{*}"}`},
		} {
			got := call(reader, ask[0], ask[1])
			same := strings.ReplaceAll(call(reader, ask[0], strings.Replace(ask[1], "salary", "absent", 1)), "absent", "salary")
			if strings.Contains(got, "secret-host") || strings.Contains(got, "hush") || strings.Contains(ask[1], "salary") && got != same || !strings.Contains(ask[1], "salary") && strings.Contains(got, "salary") {
				t.Errorf("%s %s: %s, and for a metric that is not there %s", ask[0], ask[1], got, same)
			}
		}
	})
}

// A revoked token ends on every member within a second, streams included.
func TestToken_RevokedEverywhere(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		all := newAuthClient(t, c.Addr(0), nil)
		admin := all.as(all.makeToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		secret := admin.makeToken(t, &dmtv1.Token{Name: "reader", Role: "read"})
		c.WaitEqual() // a follower that knows of no tokens yet lets in everybody, for a moment
		var watching sync.WaitGroup
		ended := make([]time.Time, 3)
		for i := range 3 {
			reader := newAuthClient(t, c.Addr(i), nil).as(secret)
			watching.Go(func() {
				stream, err := reader.tracker().Watch(t.Context(), connect.NewRequest(&dmtv1.WatchRequest{Query: &dmtv1.QueryRequest{Metric: "m"}}))
				if err != nil {
					t.Error(err)
					return
				}
				for stream.Receive() {
				}
				ended[i] = time.Now()
				if code := connect.CodeOf(stream.Err()); code != connect.CodeUnauthenticated {
					t.Errorf("watch on member %d ended with %v", i, stream.Err())
				}
			})
		}
		time.Sleep(100 * time.Millisecond) // until the watches are open: earlier they end as well
		if _, err := admin.tracker().RevokeToken(t.Context(), connect.NewRequest(&dmtv1.RevokeTokenRequest{Name: "reader"})); err != nil {
			t.Fatal(err)
		}
		revoked := time.Now()
		watching.Wait()
		for i := range 3 {
			if d := ended[i].Sub(revoked); d > time.Second {
				t.Errorf("member %d ended its watch %v after the token was revoked", i, d)
			}
			_, err := newAuthClient(t, c.Addr(i), nil).as(secret).tracker().Status(t.Context(), connect.NewRequest(&dmtv1.StatusRequest{}))
			if connect.CodeOf(err) != connect.CodeUnauthenticated {
				t.Errorf("member %d after the token was revoked: %v", i, err)
			}
		}
	})
}

// Whoever may write the directory of a member is let in again, and a page by its login.
func TestToken_ResetAndLogin(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		follower := (c.Leader() + 1) % 3
		secret := tokens.New()
		if err := tokens.AskReset(c.Dir(follower), "admin", secret); err != nil {
			t.Fatal(err)
		}
		for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(20 * time.Millisecond) {
			if r, err := tokens.PendingReset(c.Dir(follower)); err != nil {
				t.Fatal(err)
			} else if r == nil {
				break
			}
			if time.Now().After(deadline) {
				t.Fatal("the reset is not granted")
			}
		}
		a := newAuthClient(t, c.Addr(c.Leader()), nil)
		if _, err := a.as(secret).tracker().Tokens(t.Context(), connect.NewRequest(&dmtv1.TokensRequest{})); err != nil {
			t.Fatal(err)
		}
		get := func(path string, cookies ...*http.Cookie) *http.Response {
			t.Helper()
			req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, a.base+path, http.NoBody)
			if err != nil {
				t.Fatal(err)
			}
			for _, c := range cookies {
				req.AddCookie(c)
			}
			res, err := a.http.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
			return res
		}
		asked := get("/metric?metric=m")
		if to := asked.Header.Get("Location"); to != "./login?to="+url.QueryEscape("/metric?metric=m") {
			t.Fatalf("a page without a token: %s, to %s", asked.Status, to)
		}
		logIn := func(token, to string) *http.Response {
			t.Helper()
			res, err := a.http.PostForm(a.base+"/login", url.Values{"token": {token}, "to": {to}})
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			if text, err := io.ReadAll(res.Body); err != nil || strings.Contains(string(text), "unauthenticated:") {
				t.Errorf("a login says %s, %v", text, err)
			}
			return res
		}
		page, err := a.http.Get(a.base + "/login")
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(page.Body)
		if err != nil {
			t.Fatal(err)
		}
		page.Body.Close()
		if id := c.Server(follower).Node().ClusterID(); id == "" || strings.Contains(string(text), id) || !strings.Contains(string(text), `name="token"`) {
			t.Errorf("the login page tells a stranger of cluster %q: %s", id, text)
		}
		if res := logIn("dmt_wrong", "/"); res.StatusCode != http.StatusUnauthorized || len(res.Cookies()) > 0 {
			t.Errorf("a login with a wrong token: %s, %v", res.Status, res.Cookies())
		}
		if to := logIn(secret, "//example.org/").Header.Get("Location"); to != "./" {
			t.Errorf("a login leads to %s", to)
		}
		in := logIn(secret, "/metric?metric=m")
		if in.StatusCode != http.StatusSeeOther || in.Header.Get("Location") != "./metric?metric=m" || len(in.Cookies()) != 1 {
			t.Fatalf("login: %s, %v", in.Status, in.Header)
		}
		cookie := in.Cookies()[0]
		if !cookie.HttpOnly || cookie.SameSite != http.SameSiteStrictMode {
			t.Errorf("cookie: %v", cookie)
		}
		if res := get("/", cookie); res.StatusCode != http.StatusOK {
			t.Errorf("a page with the cookie: %s", res.Status)
		}
		cookie.Value = a.as(secret).makeToken(t, &dmtv1.Token{Name: "agent", Role: "write"})
		if res := get("/", cookie); res.StatusCode != http.StatusForbidden || res.Header.Get("Content-Type") != "text/plain; charset=utf-8" {
			t.Errorf("a page for somebody who may not see it: %s, %v", res.Status, res.Header)
		}
		if res := get("/metrics", cookie); res.StatusCode != http.StatusUnauthorized {
			t.Errorf("figures with the cookie of a page: %s", res.Status)
		}
	})
}
