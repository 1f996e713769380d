package main

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
)

// compactedMember plays both members of a cluster. Its fields are those of the first response to a compaction, and of
// later ones.
type compactedMember struct {
	dmtv1connect.UnimplementedTrackerHandler
	address                     string
	erasure                     *dmtv1.Erasure
	incomplete, laterIncomplete string
}

func (m *compactedMember) Status(context.Context, *dmtv1.StatusRequest) (*dmtv1.StatusResponse, error) {
	members := []*dmtv1.Member{{Id: "a", Address: m.address}, {Id: "b", Address: m.address, Leader: true}}
	return &dmtv1.StatusResponse{ClusterId: "ours", Id: "a", Version: release.Current, LeaderId: "b", LeaderAddress: m.address, Members: members}, nil
}

func (m *compactedMember) Compact(_ context.Context, req *dmtv1.CompactRequest) (*dmtv1.CompactResponse, error) {
	res := &dmtv1.CompactResponse{Id: "a", Run: 1, File: "state", Done: true, Erasure: m.erasure, Incomplete: m.incomplete, DamagedBytesRemoved: 2048}
	if req.GetRun() != 0 {
		res.Incomplete += m.laterIncomplete
	}
	return res, nil
}

func TestCompact_SaysWhichNamesStay(t *testing.T) {
	t.Parallel()
	f := func(m *compactedMember, all bool, wantCode int, want string) {
		t.Helper()
		_, handler := dmtv1connect.NewTrackerHandler(m)
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set(release.Header, release.Current)
			handler.ServeHTTP(w, r)
		}))
		m.address = server.Listener.Addr().String()
		server.Config.Protocols = new(http.Protocols)
		server.Config.Protocols.SetHTTP1(true)
		server.Config.Protocols.SetUnencryptedHTTP2(true)
		server.Start()
		defer server.Close()

		args := []string{"compact"}
		if all {
			args = append(args, "--all")
		}
		code, out, stderr := runAt(t, m.address, cli.Streams{}, args...)
		if code != wantCode || !strings.Contains(stderr, want) || !strings.Contains(out, " state ") {
			t.Errorf("dmt %v = %d, %q, %q, want %d, a table and %q", args, code, out, stderr, wantCode, want)
		}
	}
	erased := func(e *dmtv1.Erasure) *compactedMember { return &compactedMember{erasure: e} }

	f(erased(&dmtv1.Erasure{}), false, cli.ExitOK, "a: removed group-0/state.db.damaged (2.0 KiB)")
	f(erased(&dmtv1.Erasure{LabelSets: 2, Nodes: 1}), false, cli.ExitOK, "erased the names of 2 label sets and 1 node\n")
	f(erased(&dmtv1.Erasure{KeptLabelSetsWithValues: 3}), true, cli.ExitOK, "kept 3 label sets with values")
	f(erased(&dmtv1.Erasure{KeptNodesWithValues: 3}), true, cli.ExitOK, "kept 3 nodes with values")
	f(erased(&dmtv1.Erasure{KeptQuarantined: 1}), true, cli.ExitOK, "dmt release")
	f(erased(&dmtv1.Erasure{KeptWritten: 1}), true, cli.ExitOK, "stop the sender")

	f(&compactedMember{incomplete: "no leader"}, false, cli.ExitOK, "warning: a may still hold deleted names: no leader")
	f(&compactedMember{incomplete: "no leader"}, true, cli.ExitFailure, "a may still hold deleted names: no leader")
	f(&compactedMember{erasure: &dmtv1.Erasure{}, laterIncomplete: "a snapshot"}, true, cli.ExitFailure, "deleted names: a snapshot")
}
