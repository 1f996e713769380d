package main

import (
	"context"
	"math/rand/v2"
	"os/exec"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// TestLoad_KilledCountsOnce kills "dmt load" with SIGKILL at random moments and repeats the
// command, while a member is killed too. The final per-node results must equal those of an
// undisturbed load.
func TestLoad_KilledCountsOnce(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	seed := testenv.Seed(t)
	random := rand.New(rand.NewPCG(seed, 0))
	members := newProcesses(t, 3)
	addrs := ""
	for _, m := range members {
		m.start(t)
		addrs += "," + m.addr
	}
	if err := awaitReady(members[0].addr); err != nil {
		t.Fatal(err)
	}
	name := writeRows(t, testenv.Rounds(45_000, 100_000)) // at least three batches
	dmt := func(ctx context.Context, args ...string) (string, error) {
		out, err := exec.CommandContext(ctx, "dmt", append(args, "--addr", addrs[1:], "-o", "csv")...).Output()
		return string(out), err
	}
	start := time.Now()
	if out, err := dmt(t.Context(), "load", name, "--metric", "whole"); err != nil {
		t.Fatal(err, out)
	}
	took := time.Since(start)

	killed := 0
	for round := range 6 {
		switch round {
		case 2:
			members[0].kill(t)
		case 4:
			members[0].start(t)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(random.Int64N(int64(took))))
		if _, err := dmt(ctx, "load", name, "--metric", "killed"); err != nil {
			killed++
		}
		cancel()
	}
	out, err := dmt(t.Context(), "load", name, "--metric", "killed")
	if err != nil {
		t.Fatal(err, out)
	}
	t.Logf("killed %d times within %v, and then:\n%s", killed, took, out)
	want, err := dmt(t.Context(), "query", "whole", "--by", "node")
	if err != nil {
		t.Fatal(err)
	}
	if got, err := dmt(t.Context(), "query", "killed", "--by", "node"); err != nil || got != want {
		t.Errorf("after %d kills the cluster has\n%.500s\n%v; want\n%.500s", killed, got, err, want)
	}
}
