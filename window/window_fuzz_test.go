package window

import (
	"slices"
	"testing"
	"unicode/utf8"
)

func FuzzParseMetric(f *testing.F) {
	for _, s := range []string{"a", `a{b="c"}`, `a{z="\"",b="\\\n"}`, "a{", "\xff", `:a{ b = "ü" , c="" }`,
		`a{__res_job="x",job="y",__res_unit="s"}`, `a{__res_="x",__res_1="y",__res_b=""}`, `a{__res___res_b="x",__res_b="y"}`} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		m, err := ParseMetric(s)
		if err != nil {
			if errorReason(err) == "" || m != "" {
				t.Fatalf("ParseMetric(%q) = %q, %v", s, m, err)
			}
			return
		}
		if len(m) > len(s) || !utf8.ValidString(string(m)) {
			t.Fatalf("ParseMetric(%q) = %q", s, m)
		}
		if again, err := ParseMetric(string(m)); err != nil || again != m {
			t.Fatalf("ParseMetric(%q) = %q, %v, want itself", m, again, err)
		}
		labels := m.Labels()
		built, err := canonicalMetric(m.Name(), slices.Clone(labels))
		if err != nil || built != m {
			t.Fatalf("%q has name %q and labels %q, which rebuild as %q, %v", m, m.Name(), labels, built, err)
		}
		checkSelectsItself(t, m)
	})
}

func FuzzParseTiers(f *testing.F) {
	f.Add("standard")
	f.Add(StandardTiers().String())
	f.Add(ForeverTiers().String())
	f.Add("10s node=6h fleet=7d # finest\n\n1m node=forever fleet=forever")
	f.Fuzz(func(t *testing.T, s string) {
		tiers, err := ParseTiers(s)
		if err != nil {
			if errorReason(err) == "" {
				t.Fatalf("ParseTiers(%q): %v", s, err)
			}
			return
		}
		if err := tiers.Check(); err != nil {
			t.Fatalf("ParseTiers(%q): %v", s, err)
		}
		if again, err := ParseTiers(tiers.String()); err != nil || !slices.Equal(again, tiers) {
			t.Fatalf("ParseTiers(%q) = %v, %v, want %v", tiers, again, err, tiers)
		}
	})
}

func FuzzCompileNodes(f *testing.F) {
	f.Add("web-*", "web-1")
	f.Add("[a-z]?\\*", "bx*")
	f.Add("[!a]*b*", "bbb")
	f.Fuzz(func(t *testing.T, pattern, id string) {
		m, err := CompileNodes([]string{pattern})
		if err != nil {
			if errorReason(err) == "" {
				t.Fatalf("CompileNodes(%q): %v", pattern, err)
			}
			return
		}
		got := m.Match(id)
		if ids, ok := m.Exact(); ok && got != slices.Contains(ids, id) {
			t.Fatalf("%q matches %q: %v, but Exact returns %q", pattern, id, got, ids)
		}
	})
}
