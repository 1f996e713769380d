package match_test

import (
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestStored_GivesTheTextOfAMetricToOneLabelSet(t *testing.T) {
	longest := strings.Repeat("x", window.MaxMetricBytes)
	for written, want := range map[string]string{
		"x":                `x{*}`,
		"x{*}":             `x{*}`,
		"x{only}":          `x`,
		`x{b="*}", a="1"}`: `x{a="1",b="*}",*}`,
		`x{a="1",only}`:    `x{a="1"}`,
		`x{only="1"}`:      `x{only="1",*}`,
		`x{a!="1",*}`:      `x{a!="1"}`,
		longest:            longest + "{*}",
		longest + "{only}": longest,
		"x{":               "x{",
	} {
		if got := match.ToStored(window.Metric(written)); got != want {
			t.Errorf("ToStored(%.40s) = %.40s, want %.40s", written, got, want)
		}
	}
}

// An erasure stores the result of parsing, so every release must reject the same texts.
func TestParseStored_RejectsAnInvalidMetric(t *testing.T) {
	for _, text := range []string{"", `x{a="1",a="2"}`, strings.Repeat("x", window.MaxMetricBytes) + `{a="1"}`} {
		if sel, err := match.ParseStored(text); err == nil {
			t.Errorf("ParseStored(%.40s) = %.40s, want an error", text, sel)
		}
	}
}

// A selector matches the same metrics after each conversion.
func FuzzStored(f *testing.F) {
	for _, text := range []string{"m", "m{only}", `m{a="1"}`, `m{a="1",*}`, `m{a="1",only}`, `m{a=~"1",b=""}`, `m{a="1",a="2"}`} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		sel, err := window.ParseSelector(text)
		if err != nil || len(text) > window.MaxMetricBytes {
			return
		}

		stored := match.Stored(sel)
		parsed, err := match.ParseStored(stored)
		if err != nil || match.Stored(parsed) != stored || match.FromStored(stored) != parsed.String() {
			t.Fatalf("%s is stored as %s, which parses as %s, %v", sel, stored, parsed, err)
		}
		if got, want := match.Plain(window.Metric(parsed.String())), match.Plain(window.Metric(sel.String())); got != want {
			t.Fatalf("%s comes back from the stored form as %s", want, got)
		}
	})
}
