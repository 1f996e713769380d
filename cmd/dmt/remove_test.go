package main

import (
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

func TestRemove_PromptsOnlyOnATerminal(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	remove := func(s cli.Streams, want string, args ...string) {
		t.Helper()
		code, _, stderr := runAt(t, addr, s, append([]string{"remove", "nobody"}, args...)...)
		if code == cli.ExitOK || !strings.Contains(stderr, want) || strings.Contains(stderr, "[y/N]") != (s.InTerminal && len(args) == 0) {
			t.Errorf("remove %v: exits with %d: %s, want %q", args, code, stderr, want)
		}
	}
	person := func(answer string) cli.Streams {
		return cli.Streams{In: strings.NewReader(answer), InTerminal: true, ErrTerminal: true}
	}
	remove(person("n\n"), "nothing was changed")
	remove(person("y\n"), "no member")
	remove(person(""), "no member", "--yes")
	remove(cli.Streams{}, "no member")
}
