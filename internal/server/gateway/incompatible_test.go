package gateway

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/parts"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// scriptedMember sends fixed responses.
type scriptedMember struct {
	dmtv1connect.UnimplementedFederationHandler
	begun    *dmtv1.BeginResponse
	messages []*dmtv1.ReadResponse
	readErr  error  // ends each read
	release  string // stated in the header, unless it is empty
}

func (m *scriptedMember) Begin(context.Context, *dmtv1.BeginRequest) (*dmtv1.BeginResponse, error) {
	return m.begun, nil
}

func (m *scriptedMember) Read(_ context.Context, _ *dmtv1.ReadRequest, s *connect.ServerStream[dmtv1.ReadResponse]) error {
	var err error
	for _, message := range m.messages {
		err = errors.Join(err, s.Send(message))
	}
	return cmp.Or(err, m.readErr)
}

// startScriptedCluster returns a gateway of one member, whose BeginResponse is valid.
func startScriptedCluster(t *testing.T) (*Clusters, *scriptedMember) {
	t.Helper()
	node, forwarder := nodetest.Open(t)
	service := &parts.Service{Node: node, Reader: query.NewReader(node, forwarder, nodetest.NoOutcomes{}, nil)}
	begun, err := service.Begin(t.Context(), new(dmtv1.BeginRequest))
	if err != nil {
		t.Fatal(err)
	}
	member := &scriptedMember{begun: begun, release: release.OldestPeer}

	network := new(memnet.Network)
	l, err := network.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	_, handler := dmtv1connect.NewFederationHandler(member)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if member.release != "" {
			w.Header().Set(release.Header, member.release)
		}
		handler.ServeHTTP(w, r)
	})}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })

	g, err := New(Config{
		Clusters: []Cluster{{Name: "eu", Addresses: []string{l.Addr().String()}}},
		Timeout:  time.Minute, Dial: network.Dial, ObserveCall: func(string, string, time.Duration, int) {},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(g.Close)
	return g, member
}

func TestBegin_RejectsSettingsThatCannotBeMerged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, member := startScriptedCluster(t)
		tiers := member.begun.GetTiers()
		f := func(tiers string, precision uint32, wantUsable bool) {
			t.Helper()
			member.begun.Tiers = tiers
			member.begun.Precision = precision

			_, err := g.all[0].begin(t.Context(), time.Minute, new(dmtv1.BeginRequest))
			if (err == nil) != wantUsable || err != nil && stateOf(err) != api.ClusterIncompatible {
				t.Errorf("begin with the tiers %q and precision %d = %v, want usable: %v", tiers, precision, err, wantUsable)
			}
		}

		f(tiers, sketch.MinPrecision, true)
		f(tiers, sketch.MaxPrecision, true)
		f(tiers, sketch.MinPrecision-1, false)
		f(tiers, sketch.MaxPrecision+1, false)
		f("of a later release", sketch.DefaultPrecision, false)
	})
}

// Without Begin, a read would ask no cluster, and its empty result would pass for the truth.
func TestSession_ReadsOnlyAfterBegin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _ := startScriptedCluster(t)
		s := g.newSession(t.Context(), query.Request{})
		if _, err := s.read(t.Context(), s.participants, new(dmtv1.ReadRequest)); !errors.Is(err, errNotBegun) {
			t.Errorf("read before begin = %v, want %v", err, errNotBegun)
		}
		if _, err := s.Tiers(); !errors.Is(err, errNotBegun) {
			t.Errorf("Tiers before begin = %v, want %v", err, errNotBegun)
		}

		if err := s.begin(t.Context(), g.all, new(dmtv1.BeginRequest)); err != nil {
			t.Fatal(err)
		}
		if _, err := s.Tiers(); err != nil {
			t.Errorf("Tiers after begin = %v, want nil", err)
		}
	})
}

// Rows before the head would be dropped while the gateway waits for it.
func TestRead_RejectsRowsBeforeTheHead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, member := startScriptedCluster(t)
		s := g.newSession(t.Context(), query.Request{})
		if err := s.begin(t.Context(), g.all, new(dmtv1.BeginRequest)); err != nil {
			t.Fatal(err)
		}
		f := func(desc string, first *dmtv1.ReadResponse, wantValid bool) {
			t.Helper()
			member.messages = []*dmtv1.ReadResponse{first, {Head: new(dmtv1.ReadHead), End: new(dmtv1.ReadEnd)}}

			streams, err := s.read(t.Context(), s.participants, new(dmtv1.ReadRequest))
			if err == nil {
				streams.close()
			}
			if (err == nil) != wantValid {
				t.Errorf("read with %s before the head = %v, want success: %v", desc, err, wantValid)
			}
		}

		f("a keep-alive", new(dmtv1.ReadResponse), true)
		f("a row", &dmtv1.ReadResponse{Rows: []*dmtv1.Row{{Text: "lost"}}}, false)
	})
}

func TestRead_RejectsAFirstRowThatContinuesASeries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, member := startScriptedCluster(t)
		s := g.newSession(t.Context(), query.Request{})
		if err := s.begin(t.Context(), g.all, new(dmtv1.BeginRequest)); err != nil {
			t.Fatal(err)
		}
		member.messages = []*dmtv1.ReadResponse{{
			Head: new(dmtv1.ReadHead),
			Rows: []*dmtv1.Row{{SameSeries: true}},
			End:  new(dmtv1.ReadEnd),
		}}

		run, err := s.startMerge(t.Context(), s.participants, new(dmtv1.ReadRequest), evaluate.Options{}, evaluate.GroupKey)
		if err == nil {
			run.close()
		}
		const want = "begins with a row that continues a series"
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("startMerge = %v, want an error with %q", err, want)
		}
	})
}
