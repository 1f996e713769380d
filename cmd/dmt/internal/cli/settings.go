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

// Settings let a command that runs on take its flags from a file too.
type Settings struct {
	Print bool // say the settings instead of running

	file  string
	flags *pflag.FlagSet
}

// Flags declares --config and --print-config.
func (s *Settings) Flags(cmd *cobra.Command) {
	s.flags = cmd.Flags()
	s.flags.StringVar(&s.file, configFlag, "", "`file` with a line \"name = value\" for each flag that is set neither here nor in the environment")
	s.flags.BoolVar(&s.Print, "print-config", false, "print all settings and where each comes from, in the form of a --config file, and exit")
	Must(cmd.MarkFlagFilename(configFlag))
}

const (
	configFlag = "config"

	// maxSettingBytes bounds a line with a setting, and so the text that an error quotes
	// and compares with the names of flags.
	maxSettingBytes = 64 << 10

	// maxSettingErrors is the number of bad lines after which a file is not read further.
	maxSettingErrors = 10
)

// notSettings are the flags that a file cannot have.
var notSettings = map[string]bool{configFlag: true, "print-config": true, "help": true}

// Write writes every setting so that a file may have it, and where it comes from.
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
		kind, place := origin(f)
		_, _ = fmt.Fprintf(table, "%s = %s\t# %s\n", f.Name, value, strings.TrimSpace(kind+" "+Cell(place))) // Flush returns the error
	})
	return table.Flush()
}

// originOf is the annotation of a flag that was not set on the command line, with what
// origin returns.
const originOf = "origin"

// origin says what has set a flag: "flag", "environment", "file" or "default", and which
// variable or which line of the file.
func origin(f *pflag.Flag) (kind, place string) {
	switch from := f.Annotations[originOf]; {
	case len(from) == 2:
		return from[0], from[1]
	case f.Changed:
		return "flag", ""
	}
	return "default", ""
}

// setFrom sets a flag to what was found elsewhere than on the command line.
func setFrom(flags *pflag.FlagSet, name, text, kind, place string) error {
	if err := flags.Set(name, text); err != nil {
		return reason(err)
	}
	return flags.SetAnnotation(name, originOf, []string{kind, place})
}

// fromFile fills in the flags that are not set yet from the file that --config names.
func fromFile(cmd *cobra.Command) error {
	config := cmd.Flags().Lookup(configFlag)
	if config == nil || config.Value.String() == "" {
		return nil
	}
	path := config.Value.String()
	text, err := ReadText(path)
	if err != nil {
		return UsageError{Err: fmt.Errorf("--%s: %w", configFlag, err)}
	}
	s := settingsFile{cmd: cmd, given: givenFlags(cmd.Flags()), places: make(map[string]string)}
	var errs []error
	number := 0
	for line := range strings.SplitSeq(text, "\n") {
		number++
		place := fmt.Sprintf("%s:%d", path, number)
		err := s.take(line, place)
		if err == nil {
			continue
		}
		if len(errs) == maxSettingErrors {
			errs = append(errs, Usagef("%s: more errors follow: check that it is the right file", place))
			break
		}
		errs = append(errs, UsageError{Err: fmt.Errorf("%s: %w", place, err)})
	}
	return errors.Join(errs...)
}

// settingsFile is a file with settings while it is read.
type settingsFile struct {
	cmd    *cobra.Command
	given  flagNames         // which count more than the file
	places map[string]string // of the settings read so far
}

func (s *settingsFile) take(line, place string) error {
	if len(line) > maxSettingBytes {
		return fmt.Errorf("the line is longer than %d KiB", maxSettingBytes>>10)
	}
	name, value, err := parseSetting(line)
	if err != nil || name == "" {
		return err
	}
	f := s.cmd.Flags().Lookup(name)
	if f == nil || notSettings[f.Name] {
		return s.unknown(name)
	}
	if first := s.places[f.Name]; first != "" {
		return fmt.Errorf("%s is set in %s already; a list is one line, with commas", name, first)
	}
	s.places[f.Name] = place
	if value == "" || s.given.overrule(f.Name) {
		return nil
	}
	if err := setFrom(s.cmd.Flags(), f.Name, value, "file", place); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

func (s *settingsFile) unknown(name string) error {
	var names []string
	s.cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !notSettings[f.Name] {
			names = append(names, f.Name)
		}
	})
	return suggest(fmt.Errorf(`%.80q is no setting of "%s", whose --help lists them`, name, s.cmd.CommandPath()), name, names)
}

// parseSetting reads a line of a file with settings. Comments and empty lines have no name.
//
//	# A comment, at the start of a line or after a space.
//	max-nodes = 5000  # as here
//	node = "web #1"   # Quotes as in Go keep spaces at the ends, and # after one.
func parseSetting(line string) (name, value string, err error) {
	line = strings.TrimSpace(line)
	if line == "" || line[0] == '#' {
		return "", "", nil
	}
	name, value, ok := strings.Cut(line, "=")
	name, value = strings.TrimSpace(name), strings.TrimSpace(value)
	if !ok || name == "" || strings.ContainsAny(name, ": \t") {
		// The value is not quoted, since it may be a URL with a password.
		if end := strings.IndexAny(line, "=: \t"); end >= 0 {
			line = line[:end+1] + "..."
		}
		return "", "", fmt.Errorf("%.80q is not of the form name = value", line)
	}
	if strings.HasPrefix(value, `"`) {
		quoted, err := strconv.QuotedPrefix(value)
		rest := strings.TrimSpace(value[len(quoted):])
		if err != nil || rest != "" && rest[0] != '#' {
			return "", "", fmt.Errorf("%.80s: a value that begins with a quote ends with one", name)
		}
		value, err = strconv.Unquote(quoted)
		return name, value, err
	}
	if strings.HasPrefix(value, "'") {
		return "", "", fmt.Errorf(`%.80s: quotes are ", not '`, name)
	}
	for i := range value {
		if value[i] == '#' && (i == 0 || value[i-1] == ' ' || value[i-1] == '\t') {
			return name, strings.TrimSpace(value[:i]), nil
		}
	}
	return name, value, nil
}
