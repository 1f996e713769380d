package main

import (
	"context"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
)

func TestGateway_RefusesAdministrationBeforeAnyPrompt(t *testing.T) {
	t.Parallel()
	gone, err := loopback.FreeAddrs(1)
	if err != nil {
		t.Fatal(err)
	}
	g, err := server.StartGateway(t.Context(), server.GatewayOptions{
		Options:  server.Options{Listen: "127.0.0.1:0", Logger: cli.Discard},
		Clusters: []server.GatewayCluster{{Name: "eu", Addresses: gone}},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := g.Shutdown(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
	}()
	for _, command := range []string{
		"delete m", "quarantine m --node a", "release m", "retention", "retention set standard", "clock", "clock accept",
		"token list", "token create a --role admin", "token rotate a --expires 1d", "token revoke a --last",
		"backup " + t.TempDir() + "/b.db", "compact", "compact --all", "join " + gone[0], "remove a", "transfer", "salvage " + t.TempDir(),
	} {
		person := cli.Streams{In: strings.NewReader("n\n"), InTerminal: true, ErrTerminal: true}
		code, _, stderr := runAt(t, g.Addr(), person, strings.Fields(command)...)
		if code != cli.ExitRefused || !strings.Contains(stderr, "--addr "+gone[0]) || strings.Contains(stderr, "[y/N]") {
			t.Errorf("dmt %s exits with %d: %s; want 5, the cluster's address and no prompt", command, code, stderr)
		}
	}
}
