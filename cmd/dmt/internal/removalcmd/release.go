package removalcmd

import (
	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

// NewRelease returns the command "dmt release".
func NewRelease(s cli.Streams) *cobra.Command {
	a := &quarantineArgs{}
	a.request.Release = true
	cmd := &cobra.Command{
		Use:   "release METRIC",
		Short: "Release values from quarantine",
		Long: `Release makes quarantined values of METRIC visible to queries again, including values
that arrive later. --node and the window flags select the values, as in "dmt delete";
without them, all are released. The rest of the quarantine stays active. Releasing
values that are not quarantined has no effect. The prompt, --dry-run and --max-values
work as in "dmt quarantine".

If METRIC also matches quarantined label sets with further labels, end it with * to
release them, or with "only" to leave them. The METRIC of a quarantine needs neither: it
releases all label sets of that quarantine. If another quarantine names a further label,
--node and the window then default to those of the quarantines that name none. A release
that still reaches the other one needs * or "only", unless it ends a quarantine that
overlaps it.

Values that have aged in the quarantine return in wider buckets, which permanently lowers
the resolution of all nodes for that time. With --yes, that needs --allow-coarsening. A
release with a later --from avoids it, and leaves the older values hidden.

"dmt quarantine" lists nodes as patterns. To pass one to --node as listed, add
--node-syntax pattern.

Release asks for confirmation on a terminal; scripts must pass --yes. See
docs/deleting.md for details.`,
		Example: `  dmt release latency_us --node web-7
  dmt release latency_us --yes`,
		Args: cli.ExactArgs("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.request.Metric = args[0]
			return runQuarantine(cmd.Context(), s, a)
		},
	}
	a.addFlags(cmd)
	return cmd
}
