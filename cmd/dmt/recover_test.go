package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// TestRecover_ExactCountsAfterALostQuorum permanently kills two of three real processes while
// batches are in flight, and recovers the leader, which has every acknowledged write. Producers
// keep running and retry their unacknowledged batches. Every value must be stored once, on the
// survivor and on two new members.
func TestRecover_ExactCountsAfterALostQuorum(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	seed := testenv.Seed(t)
	members := newProcesses(t, 3)
	for _, m := range members {
		m.start(t)
	}
	expectedData := newLedger(seed)
	writers := startProducers(t, expectedData, members, 0, testenv.Rounds(10, 50))
	writers.await(t, durabilityAcks)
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
	writers.await(t, durabilityAcks)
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
	writers.await(t, durabilityAcks)
	out, err = exec.Command("dmt", "verify", "--addr", survivor.addr).CombinedOutput()
	if err != nil || strings.Count(string(out), " verified ") != 3 {
		t.Errorf("verify under load: %v\n%s", err, out)
	}
	writers.stop(t)
	for _, m := range members {
		if err := expectedData.compare(t.Context(), m.addr); err != nil {
			t.Errorf("member %s: %v", m.id, err)
		}
	}
	for _, m := range members {
		m.stop(t)
	}
	for _, m := range members {
		if err := expectedData.compareFile(t.Context(), filepath.Join(m.dir, "group-0", "state.db")); err != nil {
			t.Errorf("file of member %s: %v", m.id, err)
		}
	}
	t.Logf("%d values in %d buckets", expectedData.values, len(expectedData.sketches))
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
		return fmt.Errorf("leader %q is not one of the members", st.LeaderAddress)
	})
	if err != nil {
		t.Fatal(err)
	}
	return leader
}
