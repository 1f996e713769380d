package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/flagerr"
	"github.com/distributed-median-tracker/dmt/internal/base/textmatch"
	"github.com/distributed-median-tracker/dmt/window"
)

// AsUsage wraps the argument validators of cmd and its subcommands, so that their errors have the
// usage exit code.
func AsUsage(cmd *cobra.Command) {
	if check := cmd.Args; check != nil {
		cmd.Args = func(cmd *cobra.Command, args []string) error {
			if err := check(cmd, args); err != nil {
				return UsageError{Err: err}
			}
			return nil
		}
	}
	for _, c := range cmd.Commands() {
		AsUsage(c)
	}
}

// FlagError converts a flag parsing error to a UsageError.
func FlagError(cmd *cobra.Command, err error) error {
	unknown, isUnknown := errors.AsType[*pflag.NotExistError](err)
	if isUnknown && unknown.GetSpecifiedName() == "offset" && cmd.Flags().Lookup("base-offset") != nil {
		return Usagef("%w: move the base with --base-offset, or choose an earlier window with --from and --to", err)
	}
	if invalid, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
		err = flagerr.Errorf(invalid.GetFlag().Name, "%w", invalid.Unwrap())
	}
	return UsageError{Err: err}
}

// NameFlag rewrites an error about a request field to name the corresponding flag.
func NameFlag(cmd *cobra.Command, err error) error {
	flag := func(field string) string {
		name, _, _ := strings.Cut(strings.ReplaceAll(strings.TrimPrefix(field, "token."), "_", "-"), "[")
		// a list field such as "nodes" has a singular flag
		for _, name := range []string{name, strings.TrimSuffix(name, "s")} {
			if f := cmd.Flags().Lookup(name); f != nil {
				return "--" + f.Name
			}
		}
		return field
	}
	if in := (*window.InputError)(nil); errors.As(err, &in) {
		in.Field = flag(in.Field)
	}
	if refused := (*client.RefusedError)(nil); errors.As(err, &refused) {
		RenameField(refused, flag(refused.Field))
		if refused.Reason == window.ReasonNotAligned {
			refused.Message = inZoneOfFlag(cmd, refused.Message)
		}
	}
	return addFlagSourceToError(cmd, err)
}

// RenameField gives the field of a rejection another name. A member's message begins with the former one.
func RenameField(refused *client.RefusedError, field string) {
	refused.Message = textmatch.WithoutField(refused.Message, refused.Field)
	refused.Field = field
}

// addFlagSourceToError extends an error about a flag with the environment variable or config line
// that set the flag, if any.
func addFlagSourceToError(cmd *cobra.Command, err error) error {
	name := ""
	if bad, ok := errors.AsType[flagerr.Error](err); ok {
		name = bad.Flag
	} else if in, ok := errors.AsType[*window.InputError](err); ok {
		name = strings.TrimPrefix(in.Field, "--")
	}

	if f := cmd.Flags().Lookup(name); f != nil {
		if _, place := flagSource(f); place != "" {
			return fmt.Errorf("%w (set by %s)", err, place)
		}
	}
	return err
}

// ExactArgs returns a validator that requires exactly the named arguments.
func ExactArgs(names ...string) cobra.PositionalArgs {
	return func(_ *cobra.Command, args []string) error {
		if len(args) < len(names) {
			return fmt.Errorf("%s is missing", strings.Join(names[len(args):], " and "))
		}
		return AtMost(names...)(nil, args)
	}
}

// AtMost returns a validator that accepts up to len(names) arguments.
func AtMost(names ...string) cobra.PositionalArgs {
	return func(_ *cobra.Command, args []string) error {
		if len(args) > len(names) {
			return unexpectedArgumentError(args[len(names)])
		}
		return nil
	}
}

func unexpectedArgumentError(arg string) error {
	if strings.ContainsAny(arg, "={}") { // a shell expands x{a="1",b="2"} to the words xa=1 and xb=2
		return fmt.Errorf("unexpected argument %q; put a selector in single quotes, or the shell splits it", arg)
	}
	return fmt.Errorf("unexpected argument %q", arg)
}

// RequireFlag returns a usage error if the flag is empty.
func RequireFlag(cmd *cobra.Command, flag string) error {
	f := cmd.Flags().Lookup(flag)
	if f == nil {
		return errors.New("undefined flag --" + flag)
	}
	if f.Value.String() != "" && f.Value.String() != "[]" {
		return nil
	}
	if commandKind(cmd, nil) == Runs {
		return Usagef("--%s is missing (or %s in the environment)", flag, envName(flag))
	}
	return Usagef("--%s is missing", flag)
}

// suggestionError is an error about an unknown name, with similar names that may have been meant.
type suggestionError struct {
	error
	names []string
}

func (s suggestionError) Unwrap() error { return s.error }

func (s suggestionError) Error() string {
	return fmt.Sprintf("%v; did you mean %s?", s.error, strings.Join(s.names, " or "))
}

// HasSimilarNames reports whether err suggests names.
func HasSimilarNames(err error) bool { return errors.As(err, new(suggestionError)) }

// withSuggestions wraps err with up to three suggestions: the names that resemble the text that the
// user typed.
func withSuggestions(err error, typed string, names []string) error {
	if near := SimilarNames(typed, names); len(near) > 0 {
		return suggestionError{err, near[:min(len(near), 3)]}
	}
	return err
}

// SimilarNames returns the names that resemble the text that the user typed.
func SimilarNames(typed string, names []string) (near []string) {
	// Reuse cobra's fuzzy matching by presenting each name as a command.
	c := &cobra.Command{SuggestionsMinimumDistance: min(2, len(typed)/3)}
	one := &cobra.Command{Run: func(*cobra.Command, []string) {}}
	c.AddCommand(one)

	for _, one.Use = range names {
		// A comparison takes the product of both lengths, and a much longer text cannot be similar.
		if len(typed) <= len(one.Use)+c.SuggestionsMinimumDistance {
			near = append(near, c.SuggestionsFor(typed)...)
		}
	}
	return near
}

// NoCommand is the argument validator for a command that only groups subcommands. It rejects any
// argument, and suggests similar subcommands.
func NoCommand(cmd *cobra.Command, args []string) error {
	err := cobra.NoArgs(cmd, args)
	if err == nil {
		return nil
	}
	var names []string
	for _, c := range cmd.Commands() {
		if slices.Contains(c.SuggestFor, args[0]) {
			return suggestionError{err, []string{c.Name()}}
		}
		names = append(names, c.Name())
	}
	return withSuggestions(err, args[0], names)
}
