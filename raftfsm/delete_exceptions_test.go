package raftfsm

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestIsException_TellsExceptionsFromExplicitConditions(t *testing.T) {
	for condition, want := range map[string]bool{
		`env!="prod"`: true, `env!~"prod.*"`: true, `env!~"prod|"`: true, `env=~"test|"`: true, `env=~"(test)?"`: true,
		`env="prod"`: false, `env=~"t.*"`: false, `env=~".*"`: false, `env=~".+"`: false,
		`env=""`: false, `env!=""`: false, `env!~".+"`: false,
	} {
		sel, err := window.ParseSelector("m{" + condition + ",*}")
		if err != nil {
			t.Fatal(err)
		}
		if got := isException(sel.Conditions()[0]); got != want {
			t.Errorf("isException(%s) = %t, want %t", condition, got, want)
		}
	}
}

func TestListSpared_ListsEachAlternative(t *testing.T) {
	f := func(pattern string, want ...string) {
		t.Helper()
		var got []string
		for _, c := range listSpared(window.NewCondition("env", window.OpNotMatch, pattern)) {
			got = append(got, c.Value())
		}
		if !slices.Equal(got, want) {
			t.Errorf("listSpared(%s) = %q, want %q", pattern, got, want)
		}
	}
	f(`prod`, `prod`)
	f(`prod|`, `prod`)
	f(`eu1|eu2`, `eu1`, `eu2`)
	f(`eu[12]`, `eu[12]`)
	f(`(prod|stage)`, `(prod)`, `(stage)`)
	f(`^(?:prod|stage)$`, `^(?:prod)$`, `^(?:stage)$`)
	f(`(?P<e>a|b)`, `(?P<e>a)`, `(?P<e>b)`)
	f(`(?i)prod|stage`, `(?i)prod`, `(?i)stage`)
	f(`((?i)a)|b`, `((?i)a)`, `b`)
	f(`prod(uction)?|stage`, `prod(uction)?`, `stage`)
	f(`a|b(c|d)?`, `a`, `b(c|d)?`, `b(c)`, `b(d)`)
	f(`(a|b)-(c|d)`, `(a)-(c|d)`, `(b)-(c|d)`, `(a|b)-(c)`, `(a|b)-(d)`)
	f(`(a|b)+|(c|d){2}`, `(a|b)+`, `(c|d){2}`)
	f(`a\|b|[]|(]|\Q|)\E|[[:alpha:]|]\pL`, `a\|b`, `[]|(]`, `\Q|)\E`, `[[:alpha:]|]\pL`)
}

// Each alternative of any valid expression is valid, no longer than it, and matches only values that it spares.
func TestListSpared_NarrowsRandomExpressions(t *testing.T) {
	parts := []string{"a", "b", "A", "|", "|", "|", "(", "(", ")", ")", ")", "(?:", "(?i)", "(?i:", "(?-i)", "?", "*", "{2}", "[", "]", "^", `\`, `\Q`, `\E`, "."}
	values := []string{"", "a", "b", "A", "B", "aa", "ab", "ba", "Ab", "aB", "|", "a|", "(", ")"}
	r := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for range 20_000 {
		pattern := ""
		for range 1 + r.IntN(9) {
			pattern += parts[r.IntN(len(parts))]
		}
		sel, err := window.NewSelector("m", window.NewCondition("env", window.OpNotMatch, pattern))
		if err != nil {
			continue
		}

		exception := sel.Conditions()[0]
		for _, spared := range listSpared(exception) {
			narrowed, err := window.NewSelector("m", spared)
			if err != nil || len(spared.Value()) > len(pattern) {
				t.Fatalf("listSpared(%s) has %s: %v", exception, spared, err)
			}
			for _, value := range values {
				if narrowed.Conditions()[0].Match(value) && exception.Match(value) {
					t.Fatalf("listSpared(%s) has %s, which matches %q", exception, spared, value)
				}
			}
		}
	}
}
