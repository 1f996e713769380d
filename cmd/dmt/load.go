package main

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/load"
)

func newLoadCmd(s cli.Streams) *cobra.Command {
	a := &load.Args{}
	cmd := &cobra.Command{
		Use:   "load FILE...",
		Short: "Load measurements from files",
		Long: `Load ingests measurements from CSV, JSON lines or access logs, plain or compressed. Use
"-" for stdin. The output of "dmt export" is loaded without --metric. The format is
detected from the content and printed before anything is ingested. If it is ambiguous, or
the rows would probably be stored wrongly, nothing is ingested, and the error names the
flag that resolves it. For lines with key=value, as ping and Go's log/slog write them,
name the key with --value-column.

Each row is one value. With --count-column, it counts as often as that column says. A
table of percentiles or running totals is rejected. If the first row could be a header or
data, --header or --no-header says which.

Invalid rows are skipped and saved to FILE.rejected.csv; the exit code is then 1. It is
5 if the cluster rejected rows, in this load or in an earlier one of the same file. Values
that it may accept later are saved to FILE.refused.jsonl; load that file to add them.

A load stores a row only if no earlier load of that name has covered its node and time. So
an interrupted load resumes, and of a file that has grown, only the new rows are ingested.
If other rows are covered, nothing is ingested: --only-new skips them, and --allow-overlap
stores them as further measurements. Rows that have been deleted are left out, with exit
code 1; --again loads just those. With --judge-new-rows, the exit code ignores the rows of
earlier loads, which suits a scheduled job.

docs/load.md describes the formats, with examples for k6, JMeter, nginx, psql and
others.`,
		Example: `  dmt load rtt.csv.gz --metric rtt_ms
  dmt load rtt.csv --metric rtt_ms --check
  dmt load a.csv b.csv --metric latency_us --time-column when --node-column host --value-column us
  tail -n 5000 rtt.log | dmt load - --metric rtt_ms --node web-1 --only-new
  dmt load totals.csv --metric latency_ms --count-column count
  dmt load app.log --metric served_ms --node web-1 --value-column duration
  dmt load k6.csv --metric http_ms --node gen-1 --where metric_name=http_req_duration --label-column status`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return errors.New("FILE is missing")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error { return load.Run(cmd, s, a, args) },
	}
	a.DeclareFlags(cmd)
	return cmd
}
