// Package retention holds the rules that give metric names a maximum age, and computes the time before
// which a name has expired. It is part of the replicated state machine, so it uses no clock.
package retention

import (
	"encoding/binary"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

// Forever is the age of a rule that expires nothing, and so exempts names from shorter rules. All other ages
// are less than this number of seconds.
const Forever = 200 * 365 * 24 * 3600

// Rule gives the metric names that match a pattern a maximum age.
type Rule struct {
	// Pattern has the syntax of window.CompileNodes, and matches names without their labels.
	Pattern string
	// MaxAgeSeconds of 0 stands for the removal of the pattern's rule.
	MaxAgeSeconds int64
}

// MinAgeSeconds returns the shortest age that a rule may have. Values expire in whole buckets of the
// widest tier.
func MinAgeSeconds(widest window.Width) int64 { return max(int64(widest), int64(window.Hour)) }

// Check validates the rule by itself. It returns a *window.InputError.
func (r Rule) Check() error {
	_, err := r.compile()
	return err
}

func (r Rule) compile() (window.NodeMatcher, error) {
	fail := func(field, reason, message string) (window.NodeMatcher, error) {
		return window.NodeMatcher{}, &window.InputError{Field: field, Reason: reason, Message: message}
	}

	switch {
	case r.MaxAgeSeconds < 0 || r.MaxAgeSeconds > Forever:
		return fail("max_age", window.ReasonRange, "must be positive, and less than 200 years or forever")
	case strings.ContainsAny(r.Pattern, `{}"=`):
		return fail("pattern", window.ReasonBadMetric, "a rule applies to whole names: leave out the labels")
	}

	matcher, err := window.CompileNodes([]string{r.Pattern})
	return matcher, window.InField(err, "pattern")
}

// Matches reports whether the pattern of a valid rule matches a name.
func (r Rule) Matches(name string) bool {
	matcher, err := r.compile()
	return err == nil && matcher.Match(name)
}

// FormatAge formats a maximum age as ParseRule accepts it.
func FormatAge(seconds int64) string {
	switch seconds {
	case 0:
		return ""
	case Forever:
		return "forever"
	}
	return window.FormatKeep(seconds)
}

// ParseRule returns a checked rule, or a *window.InputError. The age is a duration such as 30d, "forever",
// or "" for the removal of the rule.
func ParseRule(pattern, maxAge string) (Rule, error) {
	seconds, err := parseAge(maxAge)
	if err != nil {
		return Rule{}, err
	}

	rule := Rule{pattern, seconds}
	return rule, rule.Check()
}

func parseAge(text string) (seconds int64, _ error) {
	switch text {
	case "":
		return 0, nil
	case "forever":
		return Forever, nil
	}

	d, err := window.ParseDuration(text)
	if err != nil {
		return 0, window.InField(err, "max_age")
	}
	if d < time.Second {
		return 0, &window.InputError{Field: "max_age", Reason: window.ReasonRange, Message: `must be positive, such as 30d, or "forever"`}
	}
	return int64(d / time.Second), nil
}

// Append appends
//
//	uvarint length . pattern . uvarint maximum age (s)
func (r Rule) Append(b []byte) []byte {
	return binary.AppendUvarint(binread.AppendBytes(b, r.Pattern), uint64(r.MaxAgeSeconds))
}

// ReadRule decodes the output of Append, and does not check the pattern.
func ReadRule(in *binread.Reader) Rule {
	pattern := string(in.Bytes("pattern", window.MaxGlobBytes))
	return Rule{pattern, int64(in.Number("maximum age", Forever))}
}
