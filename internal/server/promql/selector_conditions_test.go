package promql

import (
	"regexp"
	"testing"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/internal/query/match"
)

// A condition must agree with its matcher, also after it was rebuilt from its exported fields alone.
func TestConditionOf_AgreesWithTheMatcher(t *testing.T) {
	for _, kind := range []labels.MatchType{labels.MatchEqual, labels.MatchNotEqual, labels.MatchRegexp, labels.MatchNotRegexp} {
		for _, text := range []string{"", "a", "b|a", "a|", "a|a", "(?i)a|b", "[ab]", "a.*", ".*", ".+", "()"} {
			m := labels.MustNewMatcher(kind, "x", text)
			c := conditionOf("x", m)
			rebuilt := match.In(c.Name, c.Values...)
			if c.Pattern != "" {
				rebuilt = match.Like(c.Name, c.Pattern, regexp.MustCompile("^(?s:"+c.Pattern+")$").MatchString)
			}
			rebuilt.Negated = c.Negated
			only, hasOnly := c.Equals()
			for _, value := range []string{"", "a", "A", "b", "ab", "a\n", "b|a"} {
				if want := m.Matches(value); c.Match(value) != want || rebuilt.Match(value) != want || hasOnly && (value == only) != want {
					t.Errorf("conditionOf(%v) = %+v, which must give %v for %q", m, c, want, value)
				}
			}
		}
	}
}
