package suggest

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/distributed-median-tracker/dmt/internal/base/shell"
)

// commandLine is a command line that may be invalid.
type commandLine struct {
	cmd   *cobra.Command
	args  []string
	flags []flagArg

	isCorrected bool
	reason      string   // explains the correction, if the error does not
	omitted     []string // the parts of the user's request that are left out

	isSourceGuessed bool // a flag that chooses the cluster or the credentials was misspelt
	isByTime        bool // the user has given a flag such as --by hour
}

// flagArg is one occurrence of a flag.
type flagArg struct {
	name     string // the long name, or the letter of an unknown short flag
	value    string
	hasValue bool
}

// parseLine splits the words after the program's name. Unlike pflag, it continues after an unknown flag or
// an invalid value. It assumes that an unknown flag takes the next word, unless that is a flag.
func parseLine(cmd *cobra.Command, words []string) *commandLine {
	l := &commandLine{cmd: cmd}
	for len(words) > 0 {
		word := words[0]
		words = words[1:]

		if word == "--" {
			l.args = append(l.args, words...)
			break
		}
		if len(word) < 2 || word[0] != '-' {
			l.args = append(l.args, word)
			continue
		}

		arg, flag := l.parseFlag(word)
		if !arg.hasValue && len(words) > 0 {
			arg.hasValue = flag == nil && !strings.HasPrefix(words[0], "-") || flag != nil && flag.NoOptDefVal == ""
			if arg.hasValue {
				arg.value = words[0]
				words = words[1:]
			}
		}
		l.flags = append(l.flags, arg)
	}

	if i := slices.Index(l.args, cmd.Name()); i >= 0 {
		l.args = slices.Delete(l.args, i, i+1)
	}
	l.isByTime = slices.ContainsFunc(l.flags, groupsByTime)
	return l
}

// parseFlag parses a word that begins with a dash. The flag is nil if the command does not have it.
func (l *commandLine) parseFlag(word string) (arg flagArg, flag *pflag.Flag) {
	if long, ok := strings.CutPrefix(word, "--"); ok {
		arg.name, arg.value, arg.hasValue = strings.Cut(long, "=")
		flag = l.cmd.Flags().Lookup(arg.name)
	} else {
		arg.name = word[1:2]
		arg.value = strings.TrimPrefix(word[2:], "=")
		arg.hasValue = arg.value != ""
		flag = l.cmd.Flags().ShorthandLookup(arg.name)
	}

	if flag != nil {
		arg.name = flag.Name
	}
	return arg, flag
}

// accepts reports whether the command has a flag of this name.
func (l *commandLine) accepts(name string) bool {
	if l.cmd.Name() == "heatmap" && !l.isByTime && (name == "by" || name == "quantile") { // these serve only its week
		return false
	}
	return l.cmd.Flags().Lookup(name) != nil
}

func (l *commandLine) has(names ...string) bool {
	return slices.ContainsFunc(l.flags, func(f flagArg) bool { return slices.Contains(names, f.name) })
}

func (l *commandLine) add(name, value string) {
	if f := (flagArg{name, value, true}); !slices.Contains(l.flags, f) {
		l.flags = append(l.flags, f)
	}
}

func (l *commandLine) omit(part string) {
	if !slices.Contains(l.omitted, part) {
		l.omitted = append(l.omitted, part)
	}
}

// String returns the command line for a shell.
func (l *commandLine) String() string {
	words := append(strings.Fields(l.cmd.CommandPath()), l.args...)
	for _, f := range l.flags {
		flag := l.cmd.Flags().Lookup(f.name)
		switch {
		case !f.hasValue:
			words = append(words, "--"+f.name)
		case flag.NoOptDefVal != "":
			words = append(words, "--"+f.name+"="+f.value)
		case flag.Shorthand != "":
			words = append(words, "-"+flag.Shorthand, f.value)
		default:
			words = append(words, "--"+f.name, f.value)
		}
	}
	return shell.Join(words...)
}
