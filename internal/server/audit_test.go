package server_test

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// lockedBuffer is a buffer for log output that a test can read during concurrent writes.
type lockedBuffer struct {
	mu sync.Mutex // guards b
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// Token secrets appear in no file, log, error or metric of the server.
func TestAudit_LogsActionsWithoutSecrets(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		log, dir := &lockedBuffer{}, t.TempDir()
		srv, err := startServer(t, server.Options{
			Listen: "127.0.0.1:0", Raft: raftfsm.Options{Dir: dir, MinFreeDisk: -1}, Logger: slog.New(slog.NewJSONHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug})),
		})
		if err != nil {
			t.Fatal(err)
		}
		if err := srv.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		all := newAuthClient(t, srv.Addr(), nil)
		secrets := []string{all.createToken(t, &dmtv1.Token{Name: "boss", Role: "admin"})}
		admin := all.withToken(secrets[0])
		secrets = append(secrets, admin.createToken(t, &dmtv1.Token{Name: "reader", Role: "read"}), tokens.New())
		if _, err := admin.tracker().Remove(t.Context(), &dmtv1.RemoveRequest{Id: "nobody"}); connect.CodeOf(err) != connect.CodeNotFound {
			t.Errorf("remove: %v", err)
		}
		errorTexts := ""
		for _, secret := range secrets[1:] {
			_, err := all.withToken(secret).tracker().Backup(t.Context(), &dmtv1.BackupRequest{})
			errorTexts += fmt.Sprint(err)
			if res, err := all.httpClient.PostForm(all.baseURL+"/login", url.Values{"token": {secret}}); err != nil {
				t.Error(err)
			} else {
				res.Body.Close()
			}
		}
		metricsRequest, err := http.NewRequestWithContext(t.Context(), http.MethodGet, all.baseURL+"/metrics", http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		res, err := admin.RoundTrip(metricsRequest)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(res.Body)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if err := srv.Shutdown(t.Context()); err != nil {
			t.Fatal(err)
		}
		places := map[string]string{"log": log.String(), "errors": errorTexts, "/metrics": string(text)}
		err = filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
			if err == nil && d.Type().IsRegular() {
				var b []byte
				b, err = os.ReadFile(path)
				places[path] = string(b)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		for place, text := range places {
			for i, secret := range secrets {
				hash := tokens.Hash(secret)
				if strings.Contains(text, secret[len("dmt_"):]) || place == "log" && strings.Contains(text, base64.StdEncoding.EncodeToString(hash[:])) {
					t.Errorf("%s has secret %d", place, i)
				}
			}
		}
		type line struct {
			Msg, Who, What, Outcome, Reason string
			Request                         json.RawMessage
		}
		var lines []line
		for text := range strings.Lines(log.String()) {
			var l line
			if err := json.Unmarshal([]byte(text), &l); err != nil {
				t.Fatal(err)
			}
			if l.Msg == "action" || l.Msg == "refused" {
				lines = append(lines, l)
			}
		}
		for _, want := range []line{
			{"action", "boss", "/dmt.v1.Tracker/SetToken", "ok", "", []byte(`{"name":"reader","role":"read"}`)},
			{"action", "boss", "/dmt.v1.Tracker/Remove", "not_found", "", []byte(`{"id":"nobody"}`)},
			{"refused", "reader", "POST /dmt.v1.Tracker/Backup", "permission_denied", "role", nil},
			{"refused", "", "POST /dmt.v1.Tracker/Backup", "unauthenticated", "bad_token", nil},
			{"refused", "", "POST /login", "unauthenticated", "bad_token", nil},
		} {
			if !slices.ContainsFunc(lines, func(l line) bool { return fmt.Sprint(l) == fmt.Sprint(want) }) {
				t.Errorf("no line %+v in\n%+v", want, lines)
			}
		}
	})
}

// Every rejection is either logged or counted in a later line.
func TestAudit_CountsSuppressedRejections(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		log := &lockedBuffer{}
		srv, err := startServer(t, server.Options{
			Listen: "127.0.0.1:0", Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1}, Audit: slog.New(slog.NewTextHandler(log, nil)),
		})
		if err != nil {
			t.Fatal(err)
		}
		defer srv.Kill()
		newAuthClient(t, srv.Addr(), nil).createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		const burst = 200
		c := dial(t, srv.Addr())
		for range burst {
			c.post("Tokens", "{}")
		}
		want := fmt.Sprintf("more_refused_before=%d\n", burst-strings.Count(log.String(), "msg=refused"))
		time.Sleep(time.Second)
		c.post("Tokens", "{}")
		if !strings.HasSuffix(log.String(), want) {
			t.Errorf("audit log:\n%s\nwant it to end with %s", log, want)
		}
	})
}
