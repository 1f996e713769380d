package main

import (
	"errors"
	"os/exec"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// A cluster that rejects writes because of a full disk is not reported as unavailable.
func TestExit_FullDiskIsARejection(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1, clustertest.Options{Raft: raftfsm.Options{MinFreeDisk: 1 << 62}})
	out, err := exec.Command("dmt", "add", "m", "1", "--node", "a", "--addr", cluster.Addr(0), "--timeout", "10s").CombinedOutput()
	var exit *exec.ExitError
	if !errors.As(err, &exit) || exit.ExitCode() != cli.ExitRefused || !strings.Contains(string(out), `"dmt members"`) || strings.Contains(string(out), "Is a cluster running") {
		t.Errorf("%v, want exit code %d\n%s", err, cli.ExitRefused, out)
	}
}
