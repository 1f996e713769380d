package auth

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// fakeMember is a follower that never receives the log.
type fakeMember struct {
	*nodetest.Follower
	tokens   []storage.Token
	ageErr   error
	upgraded bool
}

func (m *fakeMember) Tokens() []storage.Token                    { return m.tokens }
func (m *fakeMember) Cluster() (storage.Cluster, bool)           { return storage.Cluster{}, false }
func (m *fakeMember) FormatEnabled(storage.ClusterFormat) bool   { return m.upgraded }
func (m *fakeMember) Now() time.Time                             { return time.Now() }
func (m *fakeMember) CheckAge(time.Duration) error               { return m.ageErr }
func (m *fakeMember) CatchUp(context.Context, window.Read) error { return raftfsm.ErrNoLeader }

type tokenLister struct {
	dmtv1connect.UnimplementedTrackerHandler
	tokens []*dmtv1.Token
}

func (l tokenLister) Tokens(context.Context, *connect.Request[dmtv1.TokensRequest]) (*connect.Response[dmtv1.TokensResponse], error) {
	return connect.NewResponse(&dmtv1.TokensResponse{Tokens: l.tokens}), nil
}

func TestSyncTokens_WaitsForTheLogOnlyIfThereAreTokens(t *testing.T) {
	f := func(name string, leader dmtv1connect.TrackerHandler, want bool) {
		synctest.Test(t, func(t *testing.T) {
			node, forwarder := nodetest.Follow(t, leader)
			member := &fakeMember{Follower: node}
			a := New(Config{Store: member, Node: member, Forwarder: forwarder})
			go a.SyncTokens(t.Context())
			time.Sleep(time.Second)
			if a.TokensSynced() {
				t.Errorf("%s: synced without a leader", name)
			}
			node.SetLeader(nodetest.LeaderAddress)
			synctest.Wait()
			if got := a.TokensSynced(); got != want {
				t.Errorf("%s: TokensSynced() = %v, want %v", name, got, want)
			}
		})
	}
	f("no tokens", tokenLister{}, true)
	f("leader predates tokens", dmtv1connect.UnimplementedTrackerHandler{}, true)
	f("one token", tokenLister{tokens: []*dmtv1.Token{{Name: "admin"}}}, false)
}
