package cli

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
)

// flagValue implements pflag.Value for any type, given parse and format functions.
type flagValue[T any] struct {
	p        *T
	parse    func(string) (T, error)
	format   func(T) string
	typeName string // type name that the help shows after the flag
}

func (v *flagValue[T]) Set(s string) (err error) {
	*v.p, err = v.parse(s)
	return err
}

func (v *flagValue[T]) String() string { return v.format(*v.p) }

func (v *flagValue[T]) Type() string { return v.typeName }

// DurationVar adds a duration flag that also accepts days and weeks: 90s, 1h30m, 2d, 1w.
func DurationVar(f *pflag.FlagSet, p *time.Duration, name string, value time.Duration, usage string) {
	*p = value
	f.Var(&flagValue[time.Duration]{p, parseDuration, window.FormatDuration, "duration"}, name, usage)
	if value == 0 {
		f.Lookup(name).DefValue = "" // keep the help from showing "(default 0s)"
	}
}

func parseDuration(s string) (time.Duration, error) {
	if d, err := time.ParseDuration(s); err == nil {
		return d, nil // may be negative; the command checks the range
	}
	return window.ParseDuration(s)
}

// ChoiceVar adds a flag whose value must be one of the given words. The first word is the default.
// An empty first word leaves the default to the cluster.
func ChoiceVar(cmd *cobra.Command, p *string, name, usage string, words ...string) {
	addChoiceFlagWithShorthand(cmd, p, name, "", usage, words...)
}

func addChoiceFlagWithShorthand(cmd *cobra.Command, p *string, name, short, usage string, words ...string) {
	*p = words[0]
	words = slices.DeleteFunc(words, func(w string) bool { return w == "" })
	parse := func(s string) (string, error) {
		if s != "" && !slices.Contains(words, s) {
			return *p, fmt.Errorf("%q is not one of %s", s, strings.Join(words, ", "))
		}
		return s, nil
	}
	cmd.Flags().VarP(&flagValue[string]{p, parse, strings.Clone, strings.Join(words, "|")}, name, short, usage)
	Must(cmd.RegisterFlagCompletionFunc(name, cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp)))
}

// SizeVar adds a flag with a number of bytes, such as 500MiB or 2GB.
func SizeVar(f *pflag.FlagSet, p *int64, name string, value int64, usage string) {
	*p = value
	f.Var(&flagValue[int64]{p, parseSize, formatSizeExactly, "size"}, name, usage)
}

// AutoSizeVar adds a flag that takes a size, such as 500MiB or 2GB, or "auto". It stores "auto" as
// 0, which selects a computed default. It stores a size of 0 as -1, which turns the feature off.
func AutoSizeVar(f *pflag.FlagSet, p *int64, name, usage string) {
	parse := func(s string) (int64, error) {
		if s == "auto" {
			return 0, nil
		}
		n, err := parseSize(s)
		return cmp.Or(n, -1), err
	}
	text := func(n int64) string {
		if n == 0 {
			return "auto"
		}
		return formatSizeExactly(max(n, 0))
	}
	f.Var(&flagValue[int64]{p, parse, text, "size"}, name, usage)
}

// sizeUnits maps lower-case size suffixes, without the optional trailing "b", to their factors.
var sizeUnits = map[string]float64{
	"": 1, "k": 1e3, "m": 1e6, "g": 1e9, "t": 1e12,
	"ki": 1 << 10, "mi": 1 << 20, "gi": 1 << 30, "ti": 1 << 40,
}

func parseSize(text string) (int64, error) {
	s := strings.ToLower(strings.TrimSpace(text))
	digits := strings.TrimRight(s, "bkmgti ")
	unit, ok := sizeUnits[strings.TrimSuffix(strings.TrimSpace(s[len(digits):]), "b")]
	n, err := strconv.ParseFloat(digits, 64)
	if n *= unit; err != nil || !ok || !(n >= 0 && n < math.MaxInt64) {
		return 0, errors.New("want a number of bytes like 500MiB or 2GB")
	}
	return int64(n), nil
}

// formatSizeExactly formats a number of bytes so that parseSize returns the same number.
func formatSizeExactly(n int64) string {
	text := Size(n)
	if back, err := parseSize(text); err != nil || back != n {
		return strconv.FormatInt(n, 10)
	}
	return text
}

// QuantileVar adds a flag that takes a quantile, such as 0.99, 99% or p99. The current value of *p
// is the default.
func QuantileVar(f *pflag.FlagSet, p *float64, name, short, usage string) {
	text := func(q float64) string { return strconv.FormatFloat(q, 'g', -1, 64) }
	f.VarP(&flagValue[float64]{p, display.ParseQuantile, text, "quantile"}, name, short, usage)
}
