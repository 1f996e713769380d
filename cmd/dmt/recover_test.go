package main

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/certs"
	"github.com/distributed-median-tracker/dmt/internal/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// TestRecover_ExactCountsAfterALostQuorum takes two of three real processes away
// for ever, with SIGKILL and batches on their way, and goes on with the third, which
// led and so holds whatever was acknowledged. Producers go on all the time: what
// was not acknowledged they send again, and every value must be there once, on the
// survivor and on two members that begin with nothing.
func TestRecover_ExactCountsAfterALostQuorum(t *testing.T) {
	t.Parallel()
	seed := testenv.Seed(t)
	members := newProcesses(t, 3)
	for _, m := range members {
		m.start(t)
	}
	books := newLedger(seed)
	pressure := startProducers(t, books, members, 0)
	pressure.await(t, durabilityAcks)
	survivor := leaderOf(t, members)
	for _, m := range members {
		if m != survivor {
			m.kill(t)
		}
	}
	survivor.kill(t)

	out, err := exec.Command("dmt", "recover", "--dir", survivor.dir).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "is the only member now") {
		t.Fatalf("recover: %v\n%s", err, out)
	}
	t.Logf("%s", out)
	survivor.start(t)
	pressure.await(t, durabilityAcks)
	for i, m := range members {
		if m == survivor {
			continue
		}
		m.dir = filepath.Join(t.TempDir(), fmt.Sprint("new-", i))
		for k, arg := range m.args {
			switch arg {
			case "--dir":
				m.args[k+1] = m.dir
			case "--join":
				m.args[k+1] = survivor.addr
			case "--bootstrap-expect":
				m.args[k+1] = "0"
			}
		}
		m.start(t)
	}
	for _, m := range members {
		if err := awaitReady(m.addr); err != nil {
			t.Fatal(err)
		}
	}
	pressure.await(t, durabilityAcks)
	out, err = exec.Command("dmt", "verify", "--addr", survivor.addr).CombinedOutput()
	if err != nil || strings.Count(string(out), " verified ") != 3 {
		t.Errorf("verify under load: %v\n%s", err, out)
	}
	pressure.stop(t)
	for _, m := range members {
		if err := books.compare(t.Context(), m.addr); err != nil {
			t.Errorf("member %s: %v", m.id, err)
		}
	}
	for _, m := range members {
		m.stop(t)
	}
	for _, m := range members {
		if err := books.compareFile(t.Context(), filepath.Join(m.dir, "group-0", "state.db")); err != nil {
			t.Errorf("file of member %s: %v", m.id, err)
		}
	}
	t.Logf("%d values in %d buckets", books.values, len(books.sketches))
}

func leaderOf(t *testing.T, members []*process) *process {
	t.Helper()
	var leader *process
	err := await("a leader", func() error {
		c, err := client.New([]string{members[0].addr}, client.Options{})
		if err != nil {
			return err
		}
		defer c.Close(t.Context())
		st, err := c.Status(t.Context())
		if err != nil {
			return err
		}
		for _, m := range members {
			if m.addr == st.LeaderAddress {
				leader = m
				return nil
			}
		}
		return fmt.Errorf("none of the members leads, but %q", st.LeaderAddress)
	})
	if err != nil {
		t.Fatal(err)
	}
	return leader
}

// Who cannot be asked with these certificates is not taken for lost.
func TestMemberRuns_WithOtherCertificates(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := errors.Join(certs.MakeAuthority(dir, "test"), certs.MakeClient(dir, "c", time.Hour)); err != nil {
		t.Fatal(err)
	}
	others := &cli.Connection{Secure: cli.Certificates{Files: certs.Files{Cert: filepath.Join(dir, "c.crt"), Key: filepath.Join(dir, "c.key"), CA: filepath.Join(dir, certs.AuthorityCert)}}}
	plain := httptest.NewServer(http.NotFoundHandler())
	defer plain.Close()
	member := raftfsm.Member{ID: "b", Address: plain.Listener.Addr().String()}
	if runs, err := isMemberRunning(t.Context(), others, member, ""); err == nil {
		t.Errorf("a member without TLS: runs: %v, want an error", runs)
	}
	plain.Close()
	if runs, err := isMemberRunning(t.Context(), others, member, ""); runs || err != nil {
		t.Errorf("a member that is down: runs: %v, %v", runs, err)
	}
}
