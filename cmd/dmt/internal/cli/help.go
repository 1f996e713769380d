package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// sharedFlagSections lists the flags that many commands have, the most common first. A section applies only to
// commands with its marker, because "serve --addr" and "token revoke --last" mean something else.
var sharedFlagSections = []struct {
	title, marker string
	names         []string
}{
	{"Window flags", "from", []string{"last", "from", "to", "period", "step", "range", "offset", "hours", "except", "tz", "align"}},
	{"Connection flags", "token-file", slices.Concat(connectionFlags, []string{"timeout", "read", "max-staleness", "partial", "no-discovery"})},
}

// FlagHelp describes a command's own flags, then those of its window, and then those of its connection.
// The lines are wrapped at width. Only the later sections have a title.
func FlagHelp(cmd *cobra.Command, width int) string {
	all := cmd.LocalFlags()
	var sections, shared []string
	for _, section := range sharedFlagSections {
		if all.Lookup(section.marker) != nil {
			sections = append(sections, section.title+":\n"+describeFlags(all, section.names, width))
			shared = append(shared, section.names...)
		}
	}

	var own []string
	all.VisitAll(func(f *pflag.Flag) {
		if !slices.Contains(shared, f.Name) {
			own = append(own, f.Name)
		}
	})
	return strings.Join(slices.Insert(sections, 0, describeFlags(all, own, width)), "\n")
}

// describeFlags describes those of the named flags that exist, in the order of the names.
func describeFlags(all *pflag.FlagSet, names []string, width int) string {
	var chosen pflag.FlagSet
	for _, name := range names {
		f := all.Lookup(name)
		if f == nil {
			continue
		}

		// pflag adds [=true|false] to a value with the method IsBoolFlag, which would widen the whole column.
		shown := *f
		if f.Value.Type() == "bool" {
			shown.Value = struct{ pflag.Value }{f.Value}
		}
		chosen.AddFlag(&shown)
	}
	return chosen.FlagUsagesWrapped(width)
}
