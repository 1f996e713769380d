package erasure

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/window"
)

// Stored records hold tokens, so they must never change.
func TestToken_IsPinned(t *testing.T) {
	if got, want := Token("abc"), "erased_ba7816bf8f01cfea"; got != want || !HasToken("m", `m{a="`+got+`"}`) || HasToken("erased_total") {
		t.Errorf("Token(abc) = %s, want %s, which HasToken finds", got, want)
	}
}

func TestReplaceInSelector_KeepsTheSelectionAfterReveal(t *testing.T) {
	metrics := []window.Metric{"m", "n", `m{user="x"}`, `m{user="a\"b\\c"}`, `m{__res_job="x"}`, `m{__res_job="y",user="x"}`, `m{other="x",user="x"}`}
	for _, selector := range []string{
		"m", "m{*}", `m{user="x"}`, `m{user="x",*}`, `m{user!="x"}`, `m{user="a\"b\\c"}`, `m{user!="a\"b\\c"}`, `m{job="x"}`, `m{__res_job=""}`,
		`m{__res_job="y",*}`, `m{user!=""}`, `m{user=~".",other!~".+"}`, `m{user=~""}`,
	} {
		original, err := match.ParseStored(selector)
		if err != nil {
			t.Fatal(err)
		}
		if got := ReplaceInSelector(match.Stored(original), func(text string) string { return text }); got != match.Stored(original) {
			t.Errorf("ReplaceInSelector(%s) without a change = %s", selector, got)
		}

		hidden := ReplaceInSelector(original.String(), Token)
		if strings.ContainsAny(hidden, "mxy") || strings.Contains(hidden, "user") {
			t.Errorf("ReplaceInSelector(%s) = %s, which has a plain text", selector, hidden)
		}
		for _, m := range metrics {
			texts := make(Dictionary)
			texts.AddMetric(m)
			revealed, err := match.ParseStored(ReplaceInSelector(hidden, texts.Reveal))
			if err != nil || revealed.Match(m) != original.Match(m) {
				t.Errorf("%s is revealed as %s (%v), which differs for %s", selector, revealed, err, m)
			}
		}
	}
}

func TestRequiredValues_ListsOnlyEqualities(t *testing.T) {
	hidden := ReplaceInSelector(`m{__res_a="1",b!="2",c="",d=~"x,y=\"",e="3",*}`, Token)
	want := map[string]string{Token("a"): Token("1"), Token("e"): Token("3")}
	if got := maps.Collect(RequiredValues(hidden)); !maps.Equal(got, want) {
		t.Errorf("RequiredValues(%s) = %v, want %v", hidden, got, want)
	}
}

func TestReplaceInSelector_WidensBeyondTheLimits(t *testing.T) {
	var conditions []string
	for i := range window.MaxLabels {
		conditions = append(conditions, fmt.Sprintf(`l%d="v"`, i))
	}
	lengthen := func(text string) string { return strings.ReplaceAll(text, "v", strings.Repeat("v", 100)) }
	if got := ReplaceInSelector("m{"+strings.Join(conditions, ",")+"}", lengthen); got != "m{*}" {
		t.Errorf("ReplaceInSelector = %.40s, want m{*}", got)
	}
}

// Members store the result, so the limit must not move by a byte: it counts a star that the canonical text lacks.
func TestReplaceInSelector_CountsAStar(t *testing.T) {
	for _, spareBytes := range []int{1, 2} {
		selector := "m{" + `a!=""`
		for i := 10; window.MaxSelectorBytes-len(selector) > 200; i++ {
			selector += fmt.Sprintf(`,l%d="%s"`, i, strings.Repeat("v", 150))
		}
		selector += `,z="` + strings.Repeat("v", window.MaxSelectorBytes-spareBytes-len(selector)-len(`,z=""}`)) + `"}`

		want := selector
		if spareBytes < len(",*") {
			want = "m{*}"
		}
		if got := ReplaceInSelector(selector, strings.Clone); got != want {
			t.Errorf("ReplaceInSelector of %d bytes = %.40s, want %.40s", len(selector), got, want)
		}
	}
}

// Members of 0.11.0 apply the same erasure, and must store the same selector.
func TestReplaceInSelector_CountsEmptyBraces(t *testing.T) {
	for spareBytes, suffix := range []string{"{*}", "{*}", ""} {
		name := strings.Repeat("m", window.MaxMetricBytes-spareBytes)
		if got := ReplaceInSelector(name, strings.Clone); got != name+suffix {
			t.Errorf("ReplaceInSelector of a name of %d bytes has %d bytes, want the suffix %q", len(name), len(got), suffix)
		}
	}
}

func TestReplaceInNodes_ReplacesOnlyLiterals(t *testing.T) {
	patterns := []string{`w\[1\]`, "web-*"}
	hidden := ReplaceInNodes(patterns, Token)
	if want := []string{Token("w[1]"), "web-*"}; !slices.Equal(hidden, want) {
		t.Errorf("ReplaceInNodes = %q, want %q", hidden, want)
	}

	texts := make(Dictionary)
	texts.Add("w[1]")
	if id, ok := LiteralNode(ReplaceInNodes(hidden, texts.Reveal)[0]); id != "w[1]" || !ok {
		t.Errorf("the revealed pattern names %q, %v; want w[1]", id, ok)
	}
}
