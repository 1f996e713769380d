package main

import (
	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

func newReleaseCmd(s cli.Streams) *cobra.Command {
	a := &quarantineArgs{}
	a.request.Release = true
	cmd := &cobra.Command{
		Use:   "release METRIC",
		Short: "Let quarantined values count again",
		Long: `Release lets values of METRIC count again that "dmt quarantine" has set aside, and those
that arrive from here on. --node and the window say which; with neither it is all of
them. The quarantine stays in force for the rest.

Nodes and windows are those of "dmt delete". "dmt quarantine" lists nodes as patterns;
--node-syntax pattern reads --node that way.
Releasing what is not quarantined changes nothing.
On a terminal it asks first; scripts say --yes. docs/deleting.md has the details.`,
		Example: `  dmt release latency_us --node web-7
  dmt release latency_us --yes`,
		Args: cli.Exactly("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.request.Metric = args[0]
			return runQuarantine(cmd.Context(), s, a)
		},
	}
	a.flags(cmd)
	return cmd
}
