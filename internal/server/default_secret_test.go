package server_test

import (
	"crypto/tls"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/certs"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func newSecret(t *testing.T) *certs.Identity {
	t.Helper()
	secret, err := certs.NewSecret(tokens.New())
	if err != nil {
		t.Fatal(err)
	}
	return secret
}

// A cluster is open with any mix of secrets. It gets its first token only when all members share one, then
// excludes a member without it, and can still move to a member secret or to certificates member by member.
func TestDefaultSecret_IsRequiredWithTokens(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		var log lockedBuffer
		members, shared := newMembers(t), newSecret(t)
		restart := func(i int, secret *certs.Identity) {
			members[i].options.DefaultSecret = secret
			members[i].options.Logger = slog.New(slog.NewTextHandler(&log, nil))
			members[i].restart(t, nil, "")
		}
		checkConnected := func(step string, want ...bool) {
			t.Helper()
			time.Sleep(15 * time.Second)
			for i, m := range members {
				if err := m.srv.Node().CatchUp(t.Context(), window.Linearizable); (err == nil) != want[i] {
					t.Fatalf("%s: member %d catches up with %v, want success: %v", step, i, err, want[i])
				}
			}
		}
		for i, secret := range []*certs.Identity{shared, shared, nil} {
			restart(i, secret)
			defer func() { members[i].srv.Kill() }()
		}
		a := newAuthClient(t, members[0].options.Listen, nil)

		for _, other := range []*certs.Identity{nil, newSecret(t)} {
			restart(2, other)
			checkConnected("open", true, true, true)
			for other == nil && members[2].srv.Node().IsLeader() { // only a leader with a default secret checks the members
				restart(2, nil)
				checkConnected("open", true, true, true)
			}

			hash := tokens.Hash(tokens.New())
			_, err := a.tracker().SetToken(t.Context(), &dmtv1.SetTokenRequest{Token: &dmtv1.Token{Name: "admin", Role: "admin"}, SecretSha256: hash[:]})
			if err == nil || !strings.Contains(err.Error(), "would cut off") {
				t.Fatalf("SetToken with a member that lacks the secret = %v, want a rejection", err)
			}
		}

		restart(2, shared)
		checkConnected("shared", true, true, true)
		a.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		checkConnected("first token", true, true, true)

		// This member would accept plain text, so the others must not dial it so.
		restart(2, nil)
		checkConnected("no secret", true, true, false)
		if !strings.Contains(log.String(), auth.SharedSecretRule) {
			t.Errorf("the log lacks the cause: %s", log.String())
		}
		restart(2, shared)

		adopt := func(certificates, secret *certs.Identity) {
			for _, policy := range []server.PlainText{server.PlainDialed, server.PlainAccepted, server.PlainRefused} {
				for _, m := range members {
					m.options.MemberSecret = secret
					m.restart(t, certificates, policy)
					checkConnected(string(policy), true, true, true)
				}
			}
		}
		adopt(nil, newSecret(t))

		// A copy of the default secret serves as a member secret.
		for i, secret := range []*certs.Identity{shared, nil, nil} {
			members[i].options.MemberSecret = secret
			restart(i, shared)
		}
		checkConnected("copy", true, true, true)
		members[0].options.MemberSecret = nil
		restart(0, shared)

		adopt(loadKeyPair(t, makeCA(t), "member"), nil)
	})
}

// A member without the secret escapes the check of the first token, as one that stalls does. Its Raft connections must
// not go on carrying the log.
func TestDefaultSecret_FirstTokenEndsPlainConnections(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		members, shared := newMembers(t), newSecret(t)
		for i, secret := range []*certs.Identity{shared, shared, nil} {
			members[i].options.DefaultSecret = secret
			members[i].restart(t, nil, "")
			defer members[i].srv.Kill()
		}
		time.Sleep(15 * time.Second)

		setToken := func(name string) {
			token := &storage.Token{Name: name, Role: tokens.RoleAdmin, Secrets: []storage.Secret{{Hash: tokens.Hash(name)}}}
			for _, m := range members {
				if m.srv.Node().IsLeader() && m.srv.Node().SetToken(t.Context(), token) == nil {
					time.Sleep(15 * time.Second)
					return
				}
			}
			t.Fatalf("no member has created the token %s", name)
		}
		setToken("first")
		setToken("second")

		for i, want := range []bool{true, true, false} {
			if got := members[i].srv.Node().Store().Tokens(); (len(got) == 2) != want {
				t.Errorf("member %d has %d tokens, want both: %v", i, len(got), want)
			}
		}
	})
}

func TestDefaultSecret_PortLooksPlainToClients(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		srv := startReady(t, server.Options{DefaultSecret: newSecret(t)})
		res, err := httpsClient(t, &tls.Config{}).Get("https://" + srv.Addr() + "/healthz")
		if err == nil {
			res.Body.Close()
		}
		if !errors.Is(err, http.ErrSchemeMismatch) {
			t.Errorf("GET by https = %v, want ErrSchemeMismatch", err)
		}
	})
}

func TestTLS_PlainTextIsNotAskedForAPassword(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		srv := startReady(t, server.Options{Certificates: loadKeyPair(t, makeCA(t), "member")})
		for path := range server.AllowedCredentials(t) {
			res, err := httpClient(t).Get("http://" + srv.Addr() + path)
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
			if got := strings.Join(res.Header.Values("WWW-Authenticate"), ", "); strings.Contains(got, "Basic") {
				t.Errorf("GET %s asks for %s, want no password", path, got)
			}
		}
	})
}
