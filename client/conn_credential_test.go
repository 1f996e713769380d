package client

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/reload"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/window"
)

// authGuard passes requests with the right secret to a fakeNetwork, and rejects the others as a
// member would.
type authGuard struct {
	*fakeNetwork
	secret    string
	forbidden string // name of a procedure that the token may not call
	needsTLS  bool
	seen      []string
}

func (g *authGuard) Do(r *http.Request) (*http.Response, error) {
	g.mu.Lock()
	if r.URL.Path != "/healthz" {
		g.seen = append(g.seen, r.Header.Get("Authorization"))
	}
	var err *connect.Error
	switch {
	case g.needsTLS:
		err = api.Error(connect.CodeUnauthenticated, api.ErrorDetail{Reason: api.ReasonNeedsTLS}, api.NeedsTLSMessage)
	case r.Header.Get("Authorization") == "":
		err = api.Error(connect.CodeUnauthenticated, api.ErrorDetail{Reason: api.ReasonNeedsCredentials}, "who are you?")
	case r.Header.Get("Authorization") != "Bearer "+g.secret:
		err = api.Error(connect.CodeUnauthenticated, api.ErrorDetail{Reason: api.ReasonBadToken}, "the token is not valid")
	case g.forbidden != "" && strings.HasSuffix(r.URL.Path, g.forbidden):
		err = api.Error(connect.CodePermissionDenied, api.ErrorDetail{Reason: api.ReasonRole}, "the token has another role")
	}
	g.mu.Unlock()
	if err == nil {
		return g.fakeNetwork.Do(r)
	}
	w := httptest.NewRecorder()
	if err := connect.NewErrorWriter().Write(w, r, err); err != nil {
		return nil, err
	}
	return w.Result(), nil
}

// set changes the valid secret and the forbidden procedure.
func (g *authGuard) set(secret, refuse string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.secret, g.forbidden = secret, refuse
}

func (g *authGuard) tries() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.seen)
}

func writeToken(t testing.TB, file, secret string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestNew_ValidatesTokenOptions(t *testing.T) {
	dir := t.TempDir()
	file, open := filepath.Join(dir, "token"), filepath.Join(dir, "open")
	writeToken(t, file, "dmt_x")
	writeToken(t, open, "dmt_x")
	if err := os.Chmod(open, 0o666); err != nil {
		t.Fatal(err)
	}
	f := func(o Options, want string) {
		t.Helper()
		c, err := New([]string{"a:1"}, o)
		if err == nil {
			closeNow(t, c)
		}
		if err == nil != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("New(%+v) = %v, want %q", o, err, want)
		}
	}
	f(Options{Token: "dmt_x"}, "")
	f(Options{TokenFile: file}, "")
	f(Options{Token: "dmt_x", TokenFile: file}, "together with Token")
	f(Options{Token: "dmt_x\r\nHost: b"}, "one token and nothing else")
	f(Options{TokenFile: open}, "chmod 600")
	f(Options{TokenFile: dir + "/none"}, "no such file")
}

func TestClient_SendsItsToken(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "token")
		writeToken(t, file, "dmt_1")
		g := &authGuard{fakeNetwork: newFakeNetwork(newFakeCluster(), "a:1"), secret: "dmt_1"}
		c, err := New([]string{"a:1"}, Options{TokenFile: file, HTTPClient: g, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		defer closeNow(t, c)
		f := func(want string) {
			t.Helper()
			before := g.tries()
			_, _ = c.Status(t.Context())
			// unimplemented in the fake; only the header matters
			for range c.QueryStream(t.Context(), window.Query{Metric: "m"}) {
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			// also unimplemented
			for range c.Watch(ctx, window.Query{Metric: "m", Span: window.Last(time.Hour)}, WatchOptions{}) {
			}
			g.mu.Lock()
			defer g.mu.Unlock()
			if len(g.seen) < before+3 {
				t.Errorf("%d requests, want 3", len(g.seen)-before)
			}
			for _, got := range g.seen[before:] {
				if got != want {
					t.Errorf("Authorization: %q, want %q", got, want)
				}
			}
		}
		f("Bearer dmt_1")
		writeToken(t, file, "dmt_2")
		time.Sleep(reload.Interval)
		f("Bearer dmt_2")
		if err := os.Remove(file); err != nil {
			t.Fatal(err)
		}
		time.Sleep(reload.Interval)
		f("Bearer dmt_2")
	})
}

func TestClient_WithholdsItsTokenIfTLSIsRequired(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := &authGuard{fakeNetwork: newFakeNetwork(newFakeCluster(), "a:1"), needsTLS: true}
		c, err := New([]string{"a:1"}, Options{Token: "dmt_1", HTTPClient: g, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		defer closeNow(t, c)

		_, err = c.Status(t.Context())
		if e, ok := errors.AsType[*RefusedError](err); !ok || e.Reason != api.ReasonNeedsTLS {
			t.Errorf("Status = %v, want the reason %s", err, api.ReasonNeedsTLS)
		}
		if sent := strings.Join(g.seen, ""); sent != "" {
			t.Errorf("Authorization: %q, want none", sent)
		}
	})
}

// tokenServer records SetToken requests.
type tokenServer struct {
	*fakeCluster
	set []*dmtv1.SetTokenRequest
}

func (s *tokenServer) SetToken(_ context.Context, r *dmtv1.SetTokenRequest) (*dmtv1.Token, error) {
	s.set = append(s.set, r)
	return r.GetToken(), nil
}

func TestCreateToken_RetriesWithTheSameSecret(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &tokenServer{fakeCluster: newFakeCluster()}
		w := newFakeNetwork(s.fakeCluster)
		w.serve("a:1", s)
		c, err := New([]string{"a:1"}, Options{HTTPClient: w, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		defer closeNow(t, c)
		tries := 0
		w.setFaults(func(_, procedure string) fault {
			if procedure != "SetToken" {
				return noFault
			}
			if tries++; tries < 3 {
				return lostResponse
			}
			return noFault
		})
		secret, err := c.CreateToken(t.Context(), Token{Name: "ops", Role: RoleAdmin})
		if err != nil || len(s.set) != 3 {
			t.Fatalf("CreateToken = %v after %d tries, want 3", err, len(s.set))
		}
		hash := tokens.Hash(secret)
		for _, r := range s.set {
			if !bytes.Equal(r.GetSecretSha256(), hash[:]) {
				t.Error("a try set another secret than was returned")
			}
		}

		// The outcome is unknown, so the secret is returned along with the error.
		w.setFaults(func(string, string) fault { return lostResponse })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		secret, err = c.RotateToken(ctx, "ops", time.Hour)
		last := s.set[len(s.set)-1]
		if hash = tokens.Hash(secret); !errors.Is(err, ErrUnavailable) || !bytes.Equal(last.GetSecretSha256(), hash[:]) || last.GetKeepOld() != "1h" {
			t.Errorf("RotateToken = %q, %v after %v", secret, err, last)
		}
	})
}
