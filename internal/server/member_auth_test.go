package server_test

import (
	"context"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/certs"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// startReady starts a one-member cluster, and waits until the member leads.
func startReady(t *testing.T, o server.Options) *server.Server {
	t.Helper()
	o.Listen, o.Raft = "127.0.0.1:0", raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1}
	srv, err := startServer(t, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(srv.Kill)
	if err := srv.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	return srv
}

// requestDenial sends an empty request and returns its authFailure. headers holds alternating names
// and values.
func (a authClient) requestDenial(t *testing.T, path string, headers ...string) string {
	t.Helper()
	method := http.MethodGet
	if strings.HasPrefix(path, "/dmt.v1.") {
		method = http.MethodPost
	}
	req, err := http.NewRequestWithContext(t.Context(), method, a.baseURL+path, strings.NewReader("{}"))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	for h := range slices.Chunk(headers, 2) {
		req.Header.Set(h[0], h[1])
	}
	res, err := a.RoundTrip(req)
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	return authFailure(t, res)
}

// openSecret writes a secret file and opens it.
func openSecret(t *testing.T, path string, secrets ...string) *certs.Identity {
	t.Helper()
	if err := os.WriteFile(path, []byte(strings.Join(secrets, "\n")), 0o600); err != nil {
		t.Fatal(err)
	}
	p, err := certs.OpenSecret(path)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestRoutes_MemberHeadersGrantNothing(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		credentialsByPath := server.AllowedCredentials(t)
		f := func(name string, o server.Options, memberRoutesOpen bool, extra ...string) {
			srv := startReady(t, o)
			a := newAuthClient(t, srv.Addr(), nil)
			if o.Certificates != nil {
				a = newAuthClient(t, srv.Addr(), o.Certificates.Client())
			}
			admin := a.withToken(a.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
			monitor := admin.createToken(t, &dmtv1.Token{Name: "metrics", Role: "metrics"})
			if o.Certificates != nil {
				config := o.Certificates.Client()
				config.GetClientCertificate = nil
				a = newAuthClient(t, srv.Addr(), config)
			}
			id := srv.Node().ID() + "@" + srv.Node().Identity().UUID
			all := []string{
				"Dmt-Forwarded", "m1", "Dmt-Open", "1", "Dmt-Repeated-Ms", "1", "Dmt-Cluster", srv.Node().ClusterID(), "Dmt-Group", "0",
				"Dmt-Member", id, "Dmt-Target", id, "Dmt-History", "h", "Dmt-Committed", "1 1 0", "Dmt-Tail", "2 1 0",
			}
			for path, allowed := range credentialsByPath {
				for role, caller := range map[string]authClient{"none": a, "metrics": a.withToken(monitor)} {
					if slices.Contains(allowed, role) || memberRoutesOpen && !slices.Contains(allowed, "admin") {
						continue
					}
					for _, headers := range append(slices.Collect(slices.Chunk(all, 2)), all, nil) {
						if caller.requestDenial(t, path, slices.Concat(headers, extra)...) == "" {
							t.Errorf("%s: %s as %s with %q is allowed", name, path, role, headers)
						}
					}
				}
			}
		}
		f("certificates", server.Options{Certificates: loadKeyPair(t, makeCA(t), "member")}, false)
		f("secret", server.Options{MemberSecret: openSecret(t, filepath.Join(t.TempDir(), "secret"), tokens.New())}, false)
		f("default secret", server.Options{DefaultSecret: newSecret(t)}, false)
		f("default secret, but insecure", server.Options{DefaultSecret: newSecret(t), Insecure: true}, true)
		f("neither", server.Options{}, true)
		f("neither, through a proxy", server.Options{}, false, "X-Forwarded-For", "192.0.2.7")
	})
}

// A cluster adopts a secret, rotates it and moves on to certificates. Every member
// accepts writes after every step.
func TestMemberSecret_RollingChanges(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		var log lockedBuffer
		members := newMembers(t)
		for _, m := range members {
			m.options.Logger = slog.New(slog.NewTextHandler(&log, nil))
			m.restart(t, nil, "")
			defer func() { m.srv.Kill() }()
		}
		time.Sleep(15 * time.Second)
		options := clientOptions(t, nil)
		options.Token = newAuthClient(t, members[0].options.Listen, nil).createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		sent := uint64(0)
		writeEverywhere := func() (st *client.Status) {
			t.Helper()
			time.Sleep(5 * time.Second)
			for _, m := range members {
				c, err := client.New([]string{m.options.Listen}, options)
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close(t.Context())
				c.Recorder("n", client.RecorderOptions{}).AddInts("m", []int64{1})
				sent++
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				if err := c.Flush(ctx); err != nil {
					t.Fatal(err)
				}
				if a, err := c.Query(ctx, window.Query{Metric: "m"}); err != nil || a.Count() != sent {
					t.Fatalf("Query: %d values, %v, want %d", a.Count(), err, sent)
				}
				if st, err = c.Status(ctx); err != nil || st.FailuresTolerated != 1 {
					t.Fatalf("Status = %+v, %v, want a healthy cluster", st, err)
				}
			}
			return st
		}
		if st := writeEverywhere(); len(st.Warnings) != 1 || len(st.Alarms) != 0 || strings.Count(log.String(), st.Warnings[0]) != len(members) {
			t.Errorf("without a secret: warnings %q, alarms %q, log %s; want a warning from each member", st.Warnings, st.Alarms, log.String())
		}
		round := func(certificates *certs.Identity, plain server.PlainText, protected bool, secrets ...string) {
			t.Helper()
			var st *client.Status
			for _, m := range members {
				m.options.MemberSecret = openSecret(t, filepath.Join(t.TempDir(), "secret"), secrets...)
				m.restart(t, certificates, plain)
				st = writeEverywhere()
			}
			denial := newAuthClient(t, members[0].options.Listen, nil).requestDenial(t, "/raft")
			if (denial != "") != protected || (len(st.Warnings) == 0) != protected {
				t.Errorf("with %s: /raft gives %q, warnings %q, want protection: %v", plain, denial, st.Warnings, protected)
			}
		}
		first, second := tokens.New(), tokens.New()
		round(nil, server.PlainDialed, false, first)
		round(nil, server.PlainAccepted, false, first)
		round(nil, server.PlainRefused, true, first, second)
		round(nil, server.PlainRefused, true, second, first)
		certificates := loadKeyPair(t, makeCA(t), "member")
		round(certificates, server.PlainDialed, true, second)
		round(certificates, server.PlainAccepted, true, second)
	})
}
