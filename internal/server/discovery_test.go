package server_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// A writer with a limited token and a reader each have only the address of the leader, which is killed.
func TestDiscovery_OneAddressWithTokensAndTLS(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		dir := makeCA(t)
		members := newMembers(t)
		for _, m := range members {
			m.restart(t, loadKeyPair(t, dir, "member"), "")
			defer m.srv.Kill()
		}
		leader := members[0].srv
		for _, m := range members {
			if err := m.srv.WaitReady(t.Context()); err != nil {
				t.Fatal(err)
			}
			if m.srv.Node().IsLeader() {
				leader = m.srv
			}
		}
		time.Sleep(10 * time.Second) // until all members vote

		config := loadKeyPair(t, dir, "client").Client()
		anonymous := newAuthClient(t, leader.Addr(), config)
		admin := anonymous.withToken(anonymous.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		connect := func(token *dmtv1.Token) *client.Client {
			options := clientOptions(t, config)
			options.Token = admin.createToken(t, token)
			c, err := client.New([]string{leader.Addr()}, options)
			if err != nil {
				t.Fatal(err)
			}
			return c
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		writer := connect(&dmtv1.Token{Name: "writer", Role: "write", Metrics: []string{"m"}})
		defer writer.Close(ctx)
		reader := connect(&dmtv1.Token{Name: "reader", Role: "read", Metrics: []string{"m"}})
		defer reader.Close(ctx)

		// Neither the list nor the pinned path is open.
		status := leader.Node().Status()
		for _, prefix := range []string{"", api.PinnedPrefix(api.ClusterPin(status.ClusterID, status.History))} {
			req, err := http.NewRequestWithContext(ctx, http.MethodPost, anonymous.baseURL+prefix+"/dmt.v1.Tracker/Status", strings.NewReader("{}"))
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Content-Type", "application/json")
			req.Header.Set(api.MembersHeader, "0")
			res, err := anonymous.httpClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
			if list := res.Header.Get(api.MembersHeader); res.StatusCode != http.StatusUnauthorized || strings.Contains(list, ":") {
				t.Errorf("%s without a token = %s with the members %q, want 401 and none", req.URL, res.Status, list)
			}
		}

		writeAndCount := func(want uint64) {
			t.Helper()
			writer.Recorder("n", client.RecorderOptions{}).AddInt("m", 1)
			if err := writer.Flush(ctx); err != nil {
				t.Fatalf("Flush = %v", err)
			}
			if a, err := reader.Query(ctx, window.Query{Metric: "m"}); err != nil || a.Count() != want {
				t.Fatalf("Query = %d values, %v, want %d", a.Count(), err, want)
			}
		}
		writeAndCount(1)
		leader.Kill()
		writeAndCount(2)
	})
}
