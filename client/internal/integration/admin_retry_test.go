package integration

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// responseDropper is an HTTP client that drops the next response to a command if lose is set, and then calls lose.
type responseDropper struct{ lose func() }

func (l *responseDropper) Do(r *http.Request) (*http.Response, error) {
	res, err := inMemoryHTTP().Do(r)
	if l.lose == nil || err != nil || strings.HasSuffix(r.URL.Path, "/Status") { // it checks the release
		return res, err
	}
	err = errors.Join(io.ErrUnexpectedEOF, res.Body.Close())
	l.lose()
	l.lose = nil
	return nil, err
}

// When the response to an admin command is lost, the retry returns the result of the first attempt,
// even after a change of leader.
func TestClient_RetryReturnsResultOfFirstAttempt(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		wire := &responseDropper{}
		c, err := client.New(cluster.Addrs(), client.Options{HTTPClient: wire})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
		defer cancel()
		defer func() {
			if err := c.Close(ctx); err != nil {
				t.Error(err)
			}
		}()
		if _, err := c.AddValues(ctx, "m", "bad", []int64{1, 2, 3}, nil, ""); err != nil {
			t.Fatal(err)
		}
		// Admin commands are disabled until every member has reported support for them.
		tick := time.NewTicker(10 * time.Millisecond)
		defer tick.Stop()
		for i := range cluster.Len() {
			for len(cluster.Server(i).Node().Status().HeldBack) > 0 {
				select {
				case <-tick.C:
				case <-ctx.Done():
					t.Fatalf("member %d holds back %v", i, cluster.Server(i).Node().Status().HeldBack)
				}
			}
		}
		order := client.Quarantine{Deletion: client.Deletion{Metric: "m", Nodes: []string{"bad"}}, By: "eve"}
		f := func(name string, do func(context.Context, client.Quarantine) (*client.Quarantined, error), lose func(), values uint64, unchanged bool) {
			t.Helper()
			wire.lose = lose
			done, err := do(ctx, order)
			if err != nil || done.Values != values || done.Unchanged != unchanged || done.Uncounted {
				t.Errorf("%s = %+v, %v, want %d values, unchanged: %v", name, done, err, values, unchanged)
			}
		}
		f("Quarantine", c.Quarantine, func() {}, 3, false)
		f("repeated Quarantine", c.Quarantine, nil, 0, true)
		f("Release", c.Release, func() {}, 3, false)

		killed := cluster.Leader()
		wire.lose = func() { cluster.Kill(killed) }
		if done, err := c.Delete(ctx, order.Deletion); err != nil || done.Values != 3 || done.Rows != 1 || done.Nodes != 1 {
			t.Errorf("Delete = %+v, %v, want 3 values of 1 node", done, err)
		}
		cluster.Restart(killed)
		cluster.WaitReady()

		term := cluster.Server(cluster.Leader()).Node().Status().Term
		wire.lose = func() {}
		id, err := c.Transfer(ctx, "")
		after := cluster.Server(cluster.Leader()).Node()
		if err != nil || id != after.ID() || after.Status().Term != term+1 {
			t.Fatalf("Transfer = %q, %v; %q leads in term %d, want one new leader after term %d", id, err, after.ID(), after.Status().Term, term)
		}

		gone := cluster.Server(cluster.Leader()).Node().ID()
		wire.lose = func() {}
		if err := c.Remove(ctx, gone); err != nil {
			t.Errorf("Remove = %v", err)
		}
		var refused *client.RefusedError
		wire.lose = func() {}
		if err := c.Remove(ctx, "nobody"); !errors.As(err, &refused) || refused.Reason != "unknown_member" {
			t.Errorf("Remove of an unknown name = %v, want unknown_member", err)
		}
	})
}

// A retry does not report the values of a similar command that has just preceded it.
func TestClient_RetryCountsOnlyItsOwnAttempts(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		ctx := t.Context()
		for i := range cluster.Len() { // the leader, and followers that forward
			wire := &responseDropper{}
			c, err := client.New([]string{cluster.Addr(i)}, client.Options{HTTPClient: wire})
			if err != nil {
				t.Fatal(err)
			}

			node := fmt.Sprint("n", i)
			add := func(values ...int64) {
				t.Helper()
				if _, err := c.AddValues(ctx, "m", node, values, nil, ""); err != nil {
					t.Fatal(err)
				}
			}
			deletion := client.Deletion{Metric: "m", Nodes: []string{node}}

			add(1, 2, 3)
			if _, err := c.Delete(ctx, deletion); err != nil {
				t.Fatal(err)
			}
			add(4, 5)
			wire.lose = func() {}
			if done, err := c.Delete(ctx, deletion); err != nil || done.Values != 2 {
				t.Errorf("retried Delete at member %d = %+v, %v, want 2 values", i, done, err)
			}

			add(6)
			if _, err := c.Quarantine(ctx, client.Quarantine{Deletion: deletion}); err != nil {
				t.Fatal(err)
			}
			wire.lose = func() {}
			if done, err := c.Quarantine(ctx, client.Quarantine{Deletion: deletion}); err != nil || done.Values != 0 || !done.Unchanged {
				t.Errorf("retry of a second Quarantine at member %d = %+v, %v, want no change", i, done, err)
			}

			if err := c.Close(ctx); err != nil {
				t.Error(err)
			}
		}
	})
}

// Creating the first token locks out the client, so its retry is rejected. CreateToken must still
// return the secret.
func TestCreateToken_FirstResponseIsLost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		wire := &responseDropper{lose: func() {}}
		c, err := client.New(cluster.Addrs(), client.Options{HTTPClient: wire})
		if err != nil {
			t.Fatal(err)
		}
		defer func() {
			if err := c.Close(t.Context()); err != nil {
				t.Error(err)
			}
		}()
		if secret, err := c.CreateToken(t.Context(), client.Token{Name: "admin", Role: client.RoleAdmin}); err != nil || secret == "" {
			t.Errorf("CreateToken = %q, %v, want the secret", secret, err)
		}
		if secret, err := c.CreateToken(t.Context(), client.Token{Name: "eve", Role: client.RoleAdmin}); err == nil || secret != "" {
			t.Errorf("CreateToken without a token = %q, %v, want an error", secret, err)
		}
	})
}

// Once the node worker[1] is deleted, its name could be read as a pattern that matches worker1.
func TestDelete_RetryDoesNotReadANameAsAPattern(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		wire := &responseDropper{}
		c, err := client.New(cluster.Addrs(), client.Options{HTTPClient: wire})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		defer c.Close(ctx)

		f := func(metric string, lose func()) {
			t.Helper()
			for _, node := range []string{"worker[1]", "worker1"} {
				if _, err := c.AddValues(ctx, metric, node, []int64{1}, nil, ""); err != nil {
					t.Fatal(err)
				}
			}

			wire.lose = lose
			done, err := c.Delete(ctx, client.Deletion{Metric: metric, Nodes: []string{"worker[1]"}})
			if err != nil || wire.lose != nil {
				t.Fatalf("%s: Delete = %+v, %v, want a retry that succeeds", metric, done, err)
			}
			nodes, err := c.Nodes(ctx, metric, window.Linearizable)
			if err != nil || len(nodes) != 1 || nodes[0].Node != "worker1" {
				t.Errorf("%s: Nodes = %+v, %v, want only worker1", metric, nodes, err)
			}
		}
		f("at_once", func() {})
		f("later", func() { time.Sleep(2 * time.Minute) })
		f("new_leader", func() { cluster.Kill(cluster.Leader()) })
	})
}
