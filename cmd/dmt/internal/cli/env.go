package cli

import (
	"errors"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// envName returns the environment variable for a flag: --last is DMT_LAST.
func envName(flag string) string {
	return "DMT_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// CommandKind is the kind of a command. It determines which flags the command reads from the environment.
type CommandKind string

// The kinds of commands.
const (
	// the command runs a service or ingests values; it takes every flag from the environment
	Runs CommandKind = "runs"
	// the command only reads data; it takes only connection and output flags from the environment
	ReadOnly CommandKind = "asks"
	// the command changes or checks data; it takes only connection and output flags from the
	// environment
	Changes CommandKind = "changes"

	// ChangesNamed is for a command that lists data when run without arguments, and changes data
	// when run with an argument.
	ChangesNamed CommandKind = "changes what is named"
)

// SetKind sets the CommandKind of each command, which determines the flags that it takes from the
// environment. A subcommand without a kind inherits its parent's kind. The default is Changes.
func SetKind(d CommandKind, commands ...*cobra.Command) []*cobra.Command {
	for _, c := range commands {
		c.Annotations = map[string]string{"kind": string(d)}
	}
	return commands
}

// KindOf returns the kind of a command that is run with its arguments.
func KindOf(cmd *cobra.Command) CommandKind { return commandKind(cmd, []string{"METRIC"}) }

func commandKind(cmd *cobra.Command, args []string) CommandKind {
	for ; cmd != nil; cmd = cmd.Parent() {
		switch d := CommandKind(cmd.Annotations["kind"]); {
		case d == ChangesNamed && len(args) > 0:
			return Changes
		case d == ChangesNamed:
			return ReadOnly
		case d != "":
			return d
		}
	}
	return Changes
}

// flagEnvPolicy determines whether a query or admin command uses, ignores or rejects a flag's
// environment variable.
type flagEnvPolicy int

const (
	// selectionFlag is a flag that selects the data to query or change, such as --node. Its
	// environment variable may have been set for an agent or a member, so a query ignores the
	// variable. A command that changes data fails instead, because it might otherwise affect more
	// data than intended.
	selectionFlag flagEnvPolicy = iota
	// harmlessFlag is a flag such as --yes or --force, which is safe to omit. Its environment
	// variable is ignored with a warning.
	harmlessFlag
	// settingFlag is a flag that configures the connection or the output. Its environment variable
	// is used.
	settingFlag
)

// flagEnvPolicies determines, for each flag of the query and admin commands, how its environment
// variable is treated. A flag that is not listed is treated as selecting data (selectionFlag).
var flagEnvPolicies = map[string]flagEnvPolicy{
	"addr": settingFlag, "ca": settingFlag, "cert": settingFlag, "key": settingFlag, "every": settingFlag, "height": settingFlag, "json": settingFlag, "max-staleness": settingFlag, "save": settingFlag,
	"output": settingFlag, "read": settingFlag, "timeout": settingFlag, "token-file": settingFlag, "utc": settingFlag, "width": settingFlag,
	"stall-timeout": settingFlag,

	// The environment variables of these flags are safe to ignore. Omitting such a flag never makes
	// a command change more data.
	"accept-damage": harmlessFlag, "force": harmlessFlag, "yes": harmlessFlag,
	"by": harmlessFlag, "ended": harmlessFlag, "reason": harmlessFlag,

	// DMT_TZ may be set for "dmt load". Other commands note that they ignore it.
	"tz": harmlessFlag,
}

// commandLineOnly annotates a flag whose environment variable even a command of the kind Runs ignores.
const commandLineOnly = "command-line-only"

// overriddenBy maps a flag to the flags that conflict with it. If one of those is on the command
// line, the first flag's environment variable is ignored.
var overriddenBy = map[string][]string{
	"json": {"output", "save", "spreadsheet"}, "output": {"json", "save", "spreadsheet"}, "save": {"json", "output"},
	"max-staleness": {"read"},
}

// flagNames is a set of flag names.
type flagNames map[string]bool

func flagsSetByUser(flags *pflag.FlagSet) flagNames {
	given := make(flagNames)
	flags.Visit(func(f *pflag.Flag) { given[f.Name] = true })
	return given
}

// overrides reports whether the set takes precedence over the environment variable of flag. It does
// if it contains the flag itself or a conflicting flag.
func (given flagNames) overrides(flag string) bool {
	return given[flag] || slices.ContainsFunc(overriddenBy[flag], func(by string) bool { return given[by] })
}

// ApplyDefaults fills in unset flags before a command runs: first from the environment, as far as the
// command's kind allows, and then from the --config file if there is one. It warns about ignored
// variables. An empty value counts as unset.
func ApplyDefaults(cmd *cobra.Command, args []string, stderr io.Writer) error {
	flags, cmdKind := cmd.Flags(), commandKind(cmd, args)
	given := flagsSetByUser(flags)
	var errs []error
	flags.VisitAll(func(f *pflag.Flag) {
		name, kind := envName(f.Name), flagEnvPolicies[f.Name]
		text := os.Getenv(name)
		if text == "" || f.Name == "help" || given.overrides(f.Name) {
			return
		}
		switch {
		case cmdKind == Runs && f.Annotations[commandLineOnly] == nil || kind == settingFlag:
			if err := setFlagFrom(flags, f.Name, text, "environment", name); err != nil {
				errs = append(errs, Usagef("%s: %v", name, err))
			}
		case text == f.DefValue:
		case cmdKind == Changes && kind == selectionFlag:
			errs = append(errs, Usagef(`%s is set, but "%s" does not take its target from the environment: pass --%s=%s if that is intended, or unset %[1]s`,
				name, cmd.CommandPath(), f.Name, text))
		default:
			Notef(stderr, `%s is ignored: "%s" takes --%s from the command line only`, name, cmd.CommandPath(), f.Name)
		}
	})
	errs = append(errs, applyConfigFile(cmd))
	flags.VisitAll(func(f *pflag.Flag) {
		if list, ok := f.Value.(pflag.SliceValue); ok && f.Value.Type() == "stringSlice" {
			var trimmed []string // allow spaces after commas, as in "a, b"
			for _, part := range list.GetSlice() {
				trimmed = append(trimmed, strings.TrimSpace(part))
			}
			errs = append(errs, list.Replace(trimmed))
		}
	})
	if f := flags.Lookup("json"); f != nil && f.Value.String() == "true" {
		kind, place := flagSource(f)
		errs = append(errs, setFlagFrom(flags, "output", "json", kind, place))
	}
	return errors.Join(append(errs, checkDashes(cmd, args))...)
}
