package server_test

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// authClient sends requests with an optional bearer token.
type authClient struct {
	httpClient *http.Client
	baseURL    string
	secret     string
}

func (a authClient) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	if a.secret != "" {
		r.Header.Set("Authorization", "Bearer "+a.secret)
	}
	return a.httpClient.Transport.RoundTrip(r)
}

func (a authClient) tracker() dmtv1connect.TrackerClient {
	return dmtv1connect.NewTrackerClient(&http.Client{Transport: a}, a.baseURL)
}

func (a authClient) withToken(secret string) authClient {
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
	return authClient{httpClient: &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}, baseURL: scheme + "://" + addr}
}

// createToken creates a token and returns its secret.
func (a authClient) createToken(t testing.TB, token *dmtv1.Token) string {
	t.Helper()
	secret := tokens.New()
	hash := tokens.Hash(secret)
	if _, err := a.tracker().SetToken(t.Context(), &dmtv1.SetTokenRequest{Token: token, SecretSha256: hash[:]}); err != nil {
		t.Fatalf("token %s: %v", token.GetName(), err)
	}
	return secret
}

// authFailure describes a failed authentication or authorisation, or returns "".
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

// The test requests every route with every kind of credential.
func TestRoutes_EnforcePermissions(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		credentialsByPath := server.AllowedCredentials(t)
		services := dmtv1.File_dmt_v1_tracker_proto.Services()
		for i := range services.Len() {
			all := "/" + string(services.Get(i).FullName()) + "/"
			for k := range services.Get(i).Methods().Len() {
				path := all + string(services.Get(i).Methods().Get(k).Name())
				if credentialsByPath[path] == nil {
					credentialsByPath[path] = credentialsByPath[all]
				}
				if credentialsByPath[path] == nil {
					t.Errorf("%s is not in the route table", path)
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
		anonymous := loadKeyPair(t, dir, "client").Client()
		anonymous.GetClientCertificate = nil
		member, client, none := newAuthClient(t, srv.Addr(), loadKeyPair(t, dir, "member").Client()), newAuthClient(t, srv.Addr(), loadKeyPair(t, dir, "client").Client()), newAuthClient(t, srv.Addr(), anonymous)
		caller := map[string]authClient{"none": none, "malformed": none.withToken("dmt_\"x"), "member": member, "client": client}
		// a client certificate suffices to create the first token
		caller["admin"] = none.withToken(client.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		for _, role := range []string{"read", "write", "metrics"} {
			caller[role] = none.withToken(caller["admin"].createToken(t, &dmtv1.Token{Name: role, Role: role}))
		}
		expires := time.Now().Add(3 * time.Second)
		caller["expired"] = none.withToken(caller["admin"].createToken(t, &dmtv1.Token{Name: "expired", Role: "admin", Expires: timestamppb.New(expires)}))
		caller["revoked"] = none.withToken(caller["admin"].createToken(t, &dmtv1.Token{Name: "revoked", Role: "admin"}))
		if _, err := caller["admin"].tracker().RevokeToken(t.Context(), &dmtv1.RevokeTokenRequest{Name: "revoked"}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Until(expires))

		for path, allowed := range credentialsByPath {
			if strings.HasPrefix(path, "/grpc") {
				continue // the health and reflection services come from libraries, and need gRPC
			}
			method, body := http.MethodGet, ""
			if strings.HasPrefix(path, "/dmt.v1.") {
				method, body = http.MethodPost, "{}"
			}
			for name, a := range caller {
				ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
				want := slices.Contains(allowed, name) || name == "client" && slices.Contains(allowed, "none")
				if path == dmtv1connect.TrackerBackupProcedure { // a backup cannot be streamed as JSON
					stream, err := a.tracker().Backup(ctx, &dmtv1.BackupRequest{})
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
				req, err := http.NewRequestWithContext(ctx, method, a.baseURL+path, strings.NewReader(body))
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
		res, err := none.httpClient.Get(none.baseURL + "/dmt.v2.Other/Thing")
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if res.StatusCode != http.StatusNotFound {
			t.Errorf("a path that is not in the route table: %s", res.Status)
		}
	})
}

// A scoped token can neither read nor write anything outside its scope, through any RPC.
func TestToken_ScopeLimitsReadsAndWrites(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		all := newAuthClient(t, c.Addr(0), nil)
		admin := all.withToken(all.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		reader := all.withToken(admin.createToken(t, &dmtv1.Token{Name: "reader", Role: "read", Metrics: []string{"lat*"}}))
		writer := all.withToken(admin.createToken(t, &dmtv1.Token{Name: "writer", Role: "write", Metrics: []string{"lat*"}, Nodes: []string{"web-*"}}))
		call := func(a authClient, method, body string) string {
			t.Helper()
			req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, a.baseURL+"/dmt.v1.Tracker/"+method, strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Content-Type", "application/json")
			res, err := a.RoundTrip(req)
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			response, err := io.ReadAll(res.Body)
			if err != nil {
				t.Fatal(err)
			}
			return fmt.Sprint(res.StatusCode, " ", string(response))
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
		unscopedReader := all.withToken(admin.createToken(t, &dmtv1.Token{Name: "curious", Role: "read"}))
		f(unscopedReader, "HandInStreams", `{"streams":[{"stream":"AAECAwQFBgcICQoLDA0ODw=="}]}`, "200 ")
		f(unscopedReader, "HandInStreams", `{"streams":[{"stream":"AAECAwQFBgcICQoLDA0ODw==","memory":"EQEB"}]}`, `"reason":"role"`)
		f(admin, "AddValues", `{"metric":"salary","node":"secret-host","values":[1]}`, "200 ")
		f(admin, "Quarantine", `{"metric":"salary","node":["secret-host"],"reason":"hush"}`, " ")
		f(reader, "Query", `{"metric":"latency{*}","last":"1h"}`, `"count":"1"`)
		f(reader, "MatchNodes", `{"metric":"salary"}`, `"reason":"role"`)
		f(admin, "MatchNodes", `{"metric":"salary"}`, `"names":["secret-host"]`)
		for range 3 {
			time.Sleep(time.Minute)
			f(writer, "AddValues", `{"metric":"salary","node":"secret-host","values":[1]}`, `"reason":"limited"`)
			f(writer, "AddValues", `{"metric":"latency","node":"db-1","values":[1]}`, `"reason":"limited"`)
			f(writer, "AddValues", `{"hush":1}`, "400 ")
		}
		f(all.withToken("wrong"), "AddValues", `{}`, "401 ")
		f(admin, "Senders", `{}`, `"reason":"bad_token","effect":"loss"`)
		f(admin, "Senders", `{}`, "hush")
		f(admin, "Status", `{}`, `"continuing_loss":["","latency","salary"]`)
		f(reader, "Status", `{}`, `"continuing_loss":["latency"]`)
		f(writer, "Status", `{}`, `"continuing_loss":[]`)
		f(reader, "Senders", `{}`, `"node":"db-1","remedy":"the error can name other metrics`)
		for _, request := range [][2]string{
			{"Senders", `{}`}, {"Senders", `{"name":"salary"}`},
			{"Metrics", `{}`}, {"Query", `{"metric":"salary"}`}, {"Query", `{"metric":"salary{*}"}`}, {"Nodes", `{"metric":"salary"}`},
			{"Quarantines", `{}`}, {"Status", `{}`}, {"Outliers", `{"metric":"salary"}`}, {"Sketches", `{"metric":"salary"}`}, {"Sketches", `{"metric":"salary{*}"}`},
			{"Explain", `{"metric":"salary{*}","last":"1h"}`}, {"Explain", `{"metric":"latency{*}","base_metric":"salary{*}"}`},
		} {
			got := decodeDetails(t, call(reader, request[0], request[1]))
			absent := decodeDetails(t, call(reader, request[0], strings.Replace(request[1], "salary", "absent", 1)))
			same := strings.ReplaceAll(absent, "absent", "salary")
			if strings.Contains(got, "secret-host") || strings.Contains(got, "hush") || strings.Contains(request[1], "salary") && got != same || !strings.Contains(request[1], "salary") && strings.Contains(got, "salary") {
				t.Errorf("%s %s: %s, and for a metric that is not there %s", request[0], request[1], got, same)
			}
		}
	})
}

var encodedDetail = regexp.MustCompile(`("type":"dmt\.v1\.ErrorDetail","value":")([^"]*)`)

// decodeDetails replaces the base64 in a JSON error by its bytes, so that a search finds the names in it.
func decodeDetails(t *testing.T, response string) string {
	t.Helper()
	return encodedDetail.ReplaceAllStringFunc(response, func(match string) string {
		parts := encodedDetail.FindStringSubmatch(match)
		detail, err := base64.RawStdEncoding.DecodeString(parts[2])
		if err != nil {
			t.Fatalf("decode %s: %v", match, err)
		}
		return parts[1] + string(detail)
	})
}

// A revoked token stops working on every member within a second, also for open streaming RPCs.
func TestToken_RevocationReachesEveryMember(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		all := newAuthClient(t, c.Addr(0), nil)
		admin := all.withToken(all.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		secret := admin.createToken(t, &dmtv1.Token{Name: "reader", Role: "read"})
		c.WaitEqual() // until a follower has applied the first token, it admits every client
		var watching sync.WaitGroup
		ended := make([]time.Time, 3)
		for i := range 3 {
			reader := newAuthClient(t, c.Addr(i), nil).withToken(secret)
			watching.Go(func() {
				stream, err := reader.tracker().Watch(t.Context(), &dmtv1.WatchRequest{Query: &dmtv1.QueryRequest{Metric: "m"}})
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
		// wait until the watches are open; a watch that opens later is rejected too
		time.Sleep(100 * time.Millisecond)
		if _, err := admin.tracker().RevokeToken(t.Context(), &dmtv1.RevokeTokenRequest{Name: "reader"}); err != nil {
			t.Fatal(err)
		}
		revoked := time.Now()
		watching.Wait()
		for i := range 3 {
			if d := ended[i].Sub(revoked); d > time.Second {
				t.Errorf("member %d ended its watch %v after the token was revoked", i, d)
			}
			_, err := newAuthClient(t, c.Addr(i), nil).withToken(secret).tracker().Status(t.Context(), &dmtv1.StatusRequest{})
			if connect.CodeOf(err) != connect.CodeUnauthenticated {
				t.Errorf("member %d after the token was revoked: %v", i, err)
			}
		}
	})
}

// An operator with write access to a member's data directory can reset the admin token, and log in
// to the web UI with it.
func TestToken_ResetAndLogin(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		follower := (c.Leader() + 1) % 3
		secret := tokens.New()
		if err := tokens.RequestReset(c.Dir(follower), "admin", secret); err != nil {
			t.Fatal(err)
		}
		for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(20 * time.Millisecond) {
			if r, err := tokens.PendingReset(c.Dir(follower)); err != nil {
				t.Fatal(err)
			} else if r == nil {
				break
			}
			if time.Now().After(deadline) {
				t.Fatal("the token reset is still pending")
			}
		}
		a := newAuthClient(t, c.Addr(c.Leader()), nil)
		if _, err := a.withToken(secret).tracker().Tokens(t.Context(), &dmtv1.TokensRequest{}); err != nil {
			t.Fatal(err)
		}
		get := func(path string, cookies ...*http.Cookie) *http.Response {
			t.Helper()
			req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, a.baseURL+path, http.NoBody)
			if err != nil {
				t.Fatal(err)
			}
			for _, c := range cookies {
				req.AddCookie(c)
			}
			res, err := a.httpClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
			return res
		}
		redirect := get("/metric?metric=m")
		if to := redirect.Header.Get("Location"); to != "./login?to="+url.QueryEscape("/metric?metric=m") {
			t.Fatalf("a page without a token: %s, to %s", redirect.Status, to)
		}
		logIn := func(token, to string) *http.Response {
			t.Helper()
			res, err := a.httpClient.PostForm(a.baseURL+"/login", url.Values{"token": {token}, "to": {to}})
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			if text, err := io.ReadAll(res.Body); err != nil || strings.Contains(string(text), "unauthenticated:") {
				t.Errorf("login response = %s, %v, want no error code in it", text, err)
			}
			return res
		}
		page, err := a.httpClient.Get(a.baseURL + "/login")
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(page.Body)
		if err != nil {
			t.Fatal(err)
		}
		page.Body.Close()
		if id := c.Server(follower).Node().ClusterID(); id == "" || strings.Contains(string(text), id) || !strings.Contains(string(text), `name="token"`) {
			t.Errorf("the login page reveals the cluster ID %q or lacks the token field: %s", id, text)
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
		if !cookie.HttpOnly || cookie.SameSite != http.SameSiteLaxMode {
			t.Errorf("cookie: %v", cookie)
		}
		if res := get("/", cookie); res.StatusCode != http.StatusOK {
			t.Errorf("a page with the cookie: %s", res.Status)
		}
		if res := get("/metrics", cookie); res.StatusCode != http.StatusUnauthorized {
			t.Errorf("/metrics with the login cookie: %s, want 401", res.Status)
		}
	})
}
