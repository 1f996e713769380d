package main

import (
	"io"
	"testing"

	"github.com/spf13/cobra"
)

func TestServe_HoldUpgradeReachesTheMember(t *testing.T) {
	for flag, want := range map[string]bool{"--hold-upgrade": true, "--id=a": false} {
		var a serveArgs
		cmd := new(cobra.Command)
		a.addFlags(cmd)
		if err := cmd.ParseFlags([]string{flag}); err != nil {
			t.Fatal(err)
		}

		o, err := a.options(io.Discard)
		if got := o.Raft.HoldUpgrade; err != nil || got != want {
			t.Errorf("with %s, HoldUpgrade = %v, %v, want %v", flag, got, err, want)
		}
	}
}
