package server_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// A new leader may not have applied the last acknowledged change yet. It must list tokens only
// after catching up, or it could revoke the last admin token based on an outdated list.
func TestToken_NewLeaderListsTheLastChange(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		first := newAuthClient(t, c.Addr(0), nil)
		admin := first.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		c.WaitEqual()
		for i := range testenv.Rounds(9, 25) {
			leader := c.Leader()
			next := (leader + 1) % c.Len()
			from, to := newAuthClient(t, c.Addr(leader), nil).withToken(admin), newAuthClient(t, c.Addr(next), nil).withToken(admin)
			var transferring sync.WaitGroup
			transferring.Go(func() {
				if _, err := from.tracker().Transfer(t.Context(), &dmtv1.TransferRequest{Id: c.Server(next).Node().ID()}); err != nil {
					t.Error(err)
				}
			})
			name := fmt.Sprint("t", i)
			from.createToken(t, &dmtv1.Token{Name: name, Role: "read"})
			for range 10 {
				res, err := to.tracker().Tokens(t.Context(), &dmtv1.TokensRequest{})
				if err != nil {
					t.Errorf("round %d: %v", i, err)
					break
				}
				if !slices.ContainsFunc(res.GetTokens(), func(t *dmtv1.Token) bool { return t.GetName() == name }) {
					t.Errorf("round %d: the token that was just created is not listed", i)
					break
				}
			}
			transferring.Wait()
		}
	})
}

func TestToken_FirstTokenEndsAnonymousStreams(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		anonymous := newAuthClient(t, c.Addr(0), nil)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		stream, err := anonymous.tracker().Watch(ctx, &dmtv1.WatchRequest{Query: &dmtv1.QueryRequest{Metric: "m"}})
		if err != nil {
			t.Fatal(err)
		}
		anonymous.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		for stream.Receive() {
		}
		if connect.CodeOf(stream.Err()) != connect.CodeUnauthenticated {
			t.Errorf("the watch ended with %v", stream.Err())
		}
	})
}

// A joining member has no tokens yet. It must not forward an anonymous request to the leader with a
// member's rights.
func TestToken_JoiningMemberRejectsAnonymousClients(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		newAuthClient(t, c.Addr(0), nil).createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		srv, err := startServer(t, server.Options{Listen: "127.0.0.1:0", Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1, Join: []string{c.Addr(0)}}})
		if err != nil {
			t.Fatal(err)
		}
		defer srv.Kill()
		anonymous, hash := newAuthClient(t, srv.Addr(), nil).tracker(), make([]byte, 32)
		for deadline := time.Now().Add(20 * time.Second); ; hash[0]++ {
			token := &dmtv1.Token{Name: fmt.Sprint("t", hash[0]), Role: "admin"}
			_, err := anonymous.SetToken(t.Context(), &dmtv1.SetTokenRequest{Token: token, SecretSha256: hash})
			if err == nil {
				t.Fatal("an anonymous client created an admin token")
			}
			if len(srv.Node().Store().Tokens()) > 0 {
				return
			}
			if time.Now().After(deadline) {
				t.Fatal(err)
			}
			time.Sleep(time.Millisecond)
		}
	})
}

func TestToken_ConcurrentChanges(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		anonymous := newAuthClient(t, c.Addr(c.Leader()), nil)
		admin := anonymous.withToken(anonymous.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		var changes sync.WaitGroup
		for i := range 4 {
			changes.Go(func() { admin.createToken(t, &dmtv1.Token{Name: fmt.Sprint("t", i), Role: "read"}) })
		}
		changes.Wait()
		if got := len(c.Server(c.Leader()).Node().Store().Tokens()); got != 5 {
			t.Errorf("%d tokens, want 5", got)
		}
	})
}
