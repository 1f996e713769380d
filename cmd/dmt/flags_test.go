package main

import (
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

// Every duration flag of every command accepts days and weeks.
func TestFlags_DurationsAcceptDays(t *testing.T) {
	seen := 0
	var walk func(cmd *cobra.Command)
	walk = func(cmd *cobra.Command) {
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if f.Value.Type() != "duration" {
				return
			}
			seen++
			if err := f.Value.Set("1w2d3h"); err != nil || f.Value.String() != "9d3h" {
				t.Errorf("%s --%s 1w2d3h: %v, %v", cmd.CommandPath(), f.Name, f.Value, err)
			}
			if err := f.Value.Set("soon"); err == nil {
				t.Errorf("%s takes --%s soon", cmd.CommandPath(), f.Name)
			}
		})
		for _, c := range cmd.Commands() {
			walk(c)
		}
	}
	walk(newRootCmd(cli.Streams{}))
	if seen == 0 {
		t.Error("no command has a flag with a duration")
	}
}
