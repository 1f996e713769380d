package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// A cluster that rejects writes because of a full disk is not reported as unavailable.
func TestExit_FullDiskIsARejection(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	cluster := clustertest.Start(t, 1, clustertest.Options{Raft: raftfsm.Options{MinFreeDisk: 1 << 62}})
	out, err := exec.Command("dmt", "add", "m", "1", "--node", "a", "--addr", cluster.Addr(0), "--timeout", "10s").CombinedOutput()
	var exit *exec.ExitError
	if !errors.As(err, &exit) || exit.ExitCode() != cli.ExitRefused || !strings.Contains(string(out), `"dmt members"`) || strings.Contains(string(out), "Is a cluster running") {
		t.Errorf("%v, want exit code %d\n%s", err, cli.ExitRefused, out)
	}
}

func TestExit_SlowRequestDoesNotBlameTheCluster(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1, clustertest.Options{})
	var connection cli.Connection
	cmd := new(cobra.Command)
	connection.Flags(cmd)
	connection.Addrs, connection.Timeout = []string{cluster.Addr(0)}, time.Hour

	for lastTry, want := range map[connect.Code][]string{
		connect.CodeDeadlineExceeded: {"dmt: timed out after 1h: ", "Raise --timeout"},
		connect.CodeUnavailable:      {"cluster unavailable", `"dmt status" shows the alarms`},
	} {
		err := connection.WithClient(t.Context(), func(context.Context, *client.Client) error {
			return fmt.Errorf("%w: %w; last try: %w", client.ErrUnavailable, context.DeadlineExceeded, connect.NewError(lastTry, nil))
		})

		var out strings.Builder
		cli.ReportError(&out, cmd, err)

		code, text := cli.ExitCode(err), out.String()
		if code != cli.ExitUnavailable || !strings.Contains(text, want[0]) || !strings.Contains(text, want[1]) {
			t.Errorf("after %v: exit code %d and %q, want %d and %q", lastTry, code, text, cli.ExitUnavailable, want)
		}
	}
}

func TestExit_SplitClusterPointsToTheStatus(t *testing.T) {
	var out strings.Builder
	rejected := api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonSplitCluster}, "no values")
	cli.ReportError(&out, nil, fmt.Errorf("%w: %w", client.ErrUnavailable, rejected))
	if text := out.String(); !strings.Contains(text, "keep the restore") || strings.Contains(text, "Is a cluster running") {
		t.Errorf("ReportError = %q, want advice about the restore", text)
	}
}

func TestExit_HostOutsideTheCertificatePointsToTheHosts(t *testing.T) {
	var out strings.Builder
	rejected := &tls.CertificateVerificationError{Err: x509.HostnameError{Certificate: new(x509.Certificate), Host: "db-1"}}
	cli.ReportError(&out, nil, fmt.Errorf("%w: %w", client.ErrUnavailable, rejected))
	if text := out.String(); !strings.Contains(text, "dmt cert member HOST") {
		t.Errorf("ReportError = %q, want advice about the certificate's hosts", text)
	}
}
