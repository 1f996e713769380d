package cli

import (
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Settings lets a long-running command read its flags from a config file.
type Settings struct {
	Print bool // print the settings instead of running

	file  string
	flags *pflag.FlagSet
}

// Flags declares --config and --print-config.
func (s *Settings) Flags(cmd *cobra.Command) {
	s.flags = cmd.Flags()
	s.flags.StringVar(&s.file, configFlag, "", "config `file` with \"name = value\" lines; flags and the environment override it")
	s.flags.BoolVar(&s.Print, "print-config", false, "print all settings and their sources in --config format, and exit")
	Must(cmd.MarkFlagFilename(configFlag))
}

const (
	configFlag = "config"

	// maxSettingBytes limits the length of a line in a config file. It also bounds the work of
	// suggesting flag names for an invalid line.
	maxSettingBytes = 64 << 10

	// maxSettingErrors is the number of invalid lines after which parsing stops.
	maxSettingErrors = 10
)

// notSettings is the set of flags that a config file cannot set.
var notSettings = map[string]bool{configFlag: true, "print-config": true, "help": true}

// Write prints every setting in config file syntax, with its source as a comment.
func (s *Settings) Write(w io.Writer) error {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	s.flags.VisitAll(func(f *pflag.Flag) {
		if notSettings[f.Name] {
			return
		}
		value := f.Value.String()
		if list, ok := f.Value.(pflag.SliceValue); ok {
			value = strings.Join(list.GetSlice(), ",")
		}
		if _, same, err := parseSetting("name = " + value); err != nil || same != value || Cell(value) != value {
			value = strconv.Quote(value)
		}
		kind, place := flagSource(f)
		_, _ = fmt.Fprintf(table, "%s = %s\t# %s\n", f.Name, value, strings.TrimSpace(kind+" "+Cell(place))) // Flush returns the error
	})
	return table.Flush()
}

// originAnnotation is the key of the flag annotation that records the source of a value from the
// environment or a file.
const originAnnotation = "origin"

// flagSource returns the source of a flag's value: "flag", "environment", "file" or "default". place is
// the variable name or the file and line, if any.
func flagSource(f *pflag.Flag) (kind, place string) {
	switch from := f.Annotations[originAnnotation]; {
	case len(from) == 2:
		return from[0], from[1]
	case f.Changed:
		return "flag", ""
	}
	return "default", ""
}

// setFlagFrom sets a flag from the environment or a config file, and records the source.
func setFlagFrom(flags *pflag.FlagSet, name, text, kind, place string) error {
	err := flags.Set(name, text)
	if invalid, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
		return invalid.Unwrap() // the caller names the setting
	}
	if err != nil {
		return err
	}
	return flags.SetAnnotation(name, originAnnotation, []string{kind, place})
}

// applyConfigFile sets the flags that are still unset from the --config file.
func applyConfigFile(cmd *cobra.Command) error {
	config := cmd.Flags().Lookup(configFlag)
	if config == nil || config.Value.String() == "" {
		return nil
	}
	path := config.Value.String()
	text, err := ReadText(path)
	if err != nil {
		return BadFlagf(configFlag, "%w", err)
	}
	s := settingsFile{cmd: cmd, flagsAlreadySet: flagsSetByUser(cmd.Flags()), locations: make(map[string]string)}
	var errs []error
	number := 0
	for line := range strings.SplitSeq(text, "\n") {
		number++
		place := fmt.Sprintf("%s:%d", path, number)
		err := s.applyLine(line, place)
		if err == nil {
			continue
		}
		if len(errs) == maxSettingErrors {
			errs = append(errs, Usagef("%s: too many errors; check that this is the right file", place))
			break
		}
		errs = append(errs, UsageError{Err: fmt.Errorf("%s: %w", place, err)})
	}
	return errors.Join(errs...)
}

// settingsFile holds the state of parsing a config file.
type settingsFile struct {
	cmd             *cobra.Command
	flagsAlreadySet flagNames         // these flags override the file
	locations       map[string]string // maps each setting read so far to its file and line
}

func (s *settingsFile) applyLine(line, place string) error {
	if len(line) > maxSettingBytes {
		return fmt.Errorf("the line is longer than %d KiB", maxSettingBytes>>10)
	}
	name, value, err := parseSetting(line)
	if err != nil || name == "" {
		return err
	}
	f := s.cmd.Flags().Lookup(name)
	if f == nil || notSettings[f.Name] {
		return s.unknownSettingError(name)
	}
	if first := s.locations[f.Name]; first != "" {
		return fmt.Errorf("%s is already set in %s; write a list on one line, separated by commas", name, first)
	}
	s.locations[f.Name] = place
	if value == "" || s.flagsAlreadySet.overrides(f.Name) {
		return nil
	}
	if err := setFlagFrom(s.cmd.Flags(), f.Name, value, "file", place); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

func (s *settingsFile) unknownSettingError(name string) error {
	var names []string
	s.cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !notSettings[f.Name] {
			names = append(names, f.Name)
		}
	})
	return withSuggestions(fmt.Errorf(`%.80q is not a setting of "%s"; see its --help`, name, s.cmd.CommandPath()), name, names)
}

// parseSetting parses one line of a config file. It returns an empty name for comments and blank
// lines. A comment begins with a "#" at the start of the line or after a space. A value in Go-style
// quotes may contain "#" and outer spaces:
//
//	max-nodes = 5000  # a comment
//	node = "web #1"
func parseSetting(line string) (name, value string, err error) {
	line = strings.TrimSpace(line)
	if line == "" || line[0] == '#' {
		return "", "", nil
	}
	name, value, ok := strings.Cut(line, "=")
	name, value = strings.TrimSpace(name), strings.TrimSpace(value)
	if !ok || name == "" || strings.ContainsAny(name, ": \t") {
		// Omit the value from the error, since it may be a URL with a password.
		if end := strings.IndexAny(line, "=: \t"); end >= 0 {
			line = line[:end+1] + "..."
		}
		return "", "", fmt.Errorf("%.80q is not of the form name = value", line)
	}
	if strings.HasPrefix(value, `"`) {
		quoted, err := strconv.QuotedPrefix(value)
		rest := strings.TrimSpace(value[len(quoted):])
		if err != nil || rest != "" && rest[0] != '#' {
			return "", "", fmt.Errorf("%.80s: a quoted value must end with a closing quote", name)
		}
		value, err = strconv.Unquote(quoted)
		return name, value, err
	}
	if strings.HasPrefix(value, "'") {
		return "", "", fmt.Errorf(`%.80s: use double quotes, not single quotes`, name)
	}
	for i := range value {
		if value[i] == '#' && (i == 0 || value[i-1] == ' ' || value[i-1] == '\t') {
			return name, strings.TrimSpace(value[:i]), nil
		}
	}
	return name, value, nil
}
