package removalcmd

import (
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

// confirmFlags holds the flags that control the prompt and the dry run of delete, quarantine and
// release.
type confirmFlags struct {
	yes       bool
	dryRun    bool
	maxValues uint64 // applies only if hasMaxValues returns true

	cmd *cobra.Command
}

// windowFlagNames are the flags whose omission widens a window.
var windowFlagNames = []string{"last", "from", "to"}

// addFlags must follow the declaration of the window flags.
func (c *confirmFlags) addFlags(cmd *cobra.Command, allowCoarsening *bool) {
	c.cmd = cmd
	flags := cmd.Flags()
	flags.BoolVar(&c.yes, "yes", false, "skip the confirmation prompt")
	flags.BoolVar(&c.dryRun, "dry-run", false, "show the selected window, values, label sets and nodes without changing anything")
	flags.BoolVar(allowCoarsening, "allow-coarsening", false, "accept that the older history of all nodes permanently loses resolution")
	flags.Uint64Var(&c.maxValues, "max-values", 0, "change nothing if more than this `number` of values is selected, or they cannot be counted")

	for _, name := range windowFlagNames {
		f := flags.Lookup(name)
		f.Value = &recordedValue{Value: f.Value}
	}
}

func (c *confirmFlags) hasMaxValues() bool { return c.cmd.Flags().Changed("max-values") }

// recordedValue is the value of a flag, with each text that it was given.
type recordedValue struct {
	pflag.Value
	given []string
}

func (v *recordedValue) Set(text string) error {
	v.given = append(v.given, text)
	return v.Value.Set(text)
}

// resolveWindow makes the times absolute. It rejects window flags that probably select more than was meant, such as
// an unset shell variable, or --to in place of --from.
func (c *confirmFlags) resolveWindow(t *cli.Times, now time.Time) error {
	for _, name := range windowFlagNames {
		switch given := slices.Compact(c.cmd.Flags().Lookup(name).Value.(*recordedValue).given); {
		case slices.Contains(given, ""):
			return cli.BadFlagf(name, "is empty; give a value, or omit the flag to leave the window open")
		case len(given) > 1:
			return cli.BadFlagf(name, "is given twice, as %q and %q", given[0], given[1])
		}
	}

	// A prompt shows the window in both zones.
	if c.yes {
		if err := t.RequireZones(now); err != nil {
			return err
		}
	}
	return t.ResolveTimes(now)
}
