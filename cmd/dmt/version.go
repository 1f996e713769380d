package main

import (
	"fmt"
	"runtime"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
)

func newVersionCmd(s cli.Streams) *cobra.Command {
	return &cobra.Command{
		Use:     "version",
		Short:   "Print the version and its commit",
		Example: "  dmt version\n  dmt --version",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			commit := ""
			if c := cli.Commit(); c != "" {
				commit = " commit " + c
			}
			_, err := fmt.Fprintf(s.Out, "dmt %s %s %s/%s%s\n", release.Current, runtime.Version(), runtime.GOOS, runtime.GOARCH, commit)
			return err
		},
	}
}
