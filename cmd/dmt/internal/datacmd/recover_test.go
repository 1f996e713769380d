package datacmd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/certs"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// A member that cannot be queried with the given certificates is not assumed to be lost.
func TestProbeMember_WithOtherCertificates(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	dir := t.TempDir()
	if err := errors.Join(certs.CreateCA(dir, "test"), certs.MakeClient(dir, "c", time.Hour)); err != nil {
		t.Fatal(err)
	}
	a := &recoverArgs{probeTimeout: 2 * time.Second}
	a.peerConnection = cli.Connection{Certificates: cli.Certificates{Files: certs.Files{Cert: filepath.Join(dir, "c.crt"), Key: filepath.Join(dir, "c.key"), CA: filepath.Join(dir, certs.AuthorityCert)}}}
	plain := httptest.NewServer(http.NotFoundHandler())
	defer plain.Close()
	member := raftfsm.FormerPeer{ID: "b", Address: plain.Listener.Addr().String()}
	if st, err := a.probeMember(t.Context(), member, ""); err == nil {
		t.Errorf("a member without TLS: status %v, want an error", st)
	}
	plain.Close()
	if st, err := a.probeMember(t.Context(), member, ""); st != nil || err != nil {
		t.Errorf("a member that is down: status %v, %v", st, err)
	}
}

// probedMember responds to the probe of a recovery with a fixed status.
type probedMember struct {
	dmtv1connect.UnimplementedTrackerHandler
	status *dmtv1.StatusResponse
}

func (m probedMember) Status(context.Context, *dmtv1.StatusRequest) (*dmtv1.StatusResponse, error) {
	return m.status, nil
}

// The log of survivor a ends at term 3, index 20. Each case gives the status of the other two voters.
func TestCheckOtherMembers_FailsUnlessForced(t *testing.T) {
	t.Parallel()
	running := func(term, applied uint64) *dmtv1.StatusResponse {
		return &dmtv1.StatusResponse{ClusterId: "ours", Term: term, AppliedIndex: applied, Members: []*dmtv1.Member{{Id: "a"}}}
	}
	empty := func() *dmtv1.StatusResponse { return &dmtv1.StatusResponse{ClusterId: "ours"} }
	stranger := func() *dmtv1.StatusResponse { return &dmtv1.StatusResponse{ClusterId: "theirs", AppliedIndex: 99} }
	const ahead, quorum = "may have writes that a lacks", "which is a quorum"

	for _, c := range []struct {
		name          string
		dryRun, force bool
		b, c          *dmtv1.StatusResponse
		fails         bool
		want, not     string // in the notes and the error
	}{
		{name: "level", b: running(3, 20), c: stranger(), want: "dmt salvage", not: ahead},
		{name: "later index", b: running(3, 21), c: stranger(), fails: true, want: ahead, not: "delete"},
		{name: "shorter log of a later term", b: running(4, 15), c: stranger(), fails: true, want: ahead, not: "delete"},
		{name: "dry run", dryRun: true, b: running(3, 21), c: stranger(), fails: true, want: ahead, not: "delete"},
		{name: "two empty", b: empty(), c: empty(), want: "empty directory", not: quorum},
		{name: "one empty", b: empty(), c: running(3, 21), fails: true, want: ahead, not: quorum},
		{name: "quorum", b: running(3, 21), c: running(3, 20), fails: true, want: quorum, not: "directory"},
		{name: "quorum in a dry run", dryRun: true, b: running(3, 21), c: running(3, 20), fails: true, want: quorum, not: "stop"},
		{name: "force", force: true, b: running(3, 21), c: running(3, 22), want: "dmt salvage", not: "delete"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := &raftfsm.Recovery{ID: "a", ClusterID: "ours", Voter: true, LogTerm: 3, LogLast: 20}
			c.b.Id, c.c.Id = "b", "c"
			for _, status := range []*dmtv1.StatusResponse{c.b, c.c} {
				_, handler := dmtv1connect.NewTrackerHandler(probedMember{status: status})
				server := httptest.NewUnstartedServer(handler)
				server.Config.Protocols = new(http.Protocols)
				server.Config.Protocols.SetHTTP1(true)
				server.Config.Protocols.SetUnencryptedHTTP2(true)
				server.Start()
				defer server.Close()
				r.Others = append(r.Others, raftfsm.FormerPeer{ID: status.GetId(), Address: server.Listener.Addr().String(), Voter: true})
			}

			var notes strings.Builder
			a := &recoverArgs{dryRun: c.dryRun, force: c.force, probeTimeout: time.Minute}
			err := checkOtherMembers(t.Context(), cli.Streams{Err: &notes}, a, r)
			text := fmt.Sprint(notes.String(), err)
			if (err != nil) != c.fails || !strings.Contains(text, c.want) || strings.Contains(text, c.not) {
				t.Errorf("checkOtherMembers = %q; want failure %t, and %q without %q", text, c.fails, c.want, c.not)
			}
		})
	}
}

// A probe that fails ends a recovery, but only warns with --force.
func TestCheckOtherMembers_WithoutCredentials(t *testing.T) {
	t.Parallel()
	missing := filepath.Join(t.TempDir(), "missing")
	r := &raftfsm.Recovery{ID: "a", Others: []raftfsm.FormerPeer{{ID: "b", Address: "127.0.0.1:1"}}}
	for _, a := range []*recoverArgs{{}, {dryRun: true}, {force: true}} {
		a.peerConnection.Certificates.Files = certs.Files{Cert: missing, Key: missing, CA: missing}
		var notes strings.Builder
		err := checkOtherMembers(t.Context(), cli.Streams{Err: &notes}, a, r)
		warns := strings.Contains(notes.String(), "cannot tell whether b is ahead")
		if want := a.force; warns != want || (err == nil) != want {
			t.Errorf("dry run %t, force %t: error %v, notes %q; want only a warning: %t", a.dryRun, a.force, err, notes.String(), want)
		}
	}
}
