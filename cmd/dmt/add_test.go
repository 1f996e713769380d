package main

import (
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
)

func TestShieldNegatives_OnlyValuesOfAdd(t *testing.T) {
	f := func(in, want string) {
		t.Helper()
		if got := strings.Join(moveNegativeNumbersAfterFlags(strings.Fields(in)), " "); got != want {
			t.Errorf("%s becomes %s, want %s", in, got, want)
		}
	}
	f("add m 1 --node a", "add m 1 --node a --")
	f("add m -1 2 -.5 --node a", "add m 2 --node a -- -1 -.5")
	f("add m -1e3 --node=a --at -86400", "add m --node=a --at -86400 -- -1e3")
	f("add m --node a -- -1", "add m --node a -- -1")
	f("add m 1 -o json", "add m 1 -o json --")
	f("query m -q 0.5", "query m -q 0.5")
	f("", "")
}

func TestAdd_ChecksTheClockWhenItReadsStdin(t *testing.T) {
	addr, _ := startSkewedServer(t)
	defer func(f func(any)) { clienthook.CheckClock = f }(clienthook.CheckClock)
	checks := 0
	clienthook.CheckClock = func(any) { checks++ }

	code, _, stderr := runAt(t, addr, cli.Streams{In: strings.NewReader("1\n")}, "add", "m", "-", "--node", "a")

	if code != cli.ExitOK || checks == 0 {
		t.Errorf("add exits with %d after %d clock checks, want 0 after at least 1: %s", code, checks, stderr)
	}
}
