package window

import (
	"errors"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestParseSelector_CanonicalText(t *testing.T) {
	f := func(text, want string, one bool) {
		t.Helper()
		sel, err := ParseSelector(text)
		if err != nil || sel.String() != want {
			t.Errorf("ParseSelector(%s) = %s, %v, want %s", text, sel, err, want)
		}
		if _, got := sel.Metric(); got != one {
			t.Errorf("ParseSelector(%s) is one metric: %v, want %v", text, got, one)
		}
	}
	// Only the final word "only" names a single metric.
	f("m{only}", "m{only}", true)
	f(`m{ b = "2" , a="1", only }`, `m{a="1",b="2",only}`, true)
	f(`m{only="1",only}`, `m{only="1",only}`, true)
	f(`m{only="1"}`, `m{only="1"}`, false)
	f(`m{only_one="only"}`, `m{only_one="only"}`, false)
	f("m", "m", false)
	f("m{}", "m", false)
	f(`m{ b = "2" , a="1"}`, `m{a="1",b="2"}`, false)
	f(`m{a="*"}`, `m{a="*"}`, false)

	// The longest name has no room for braces as a metric.
	longest := strings.Repeat("m", MaxMetricBytes)
	f(longest+"{only}", longest+"{only}", true)

	// A * stays where a removal needs it.
	f("m{*}", "m{*}", false)
	f("m{ * }", "m{*}", false)
	f(`m{b="2", a="1" ,* }`, `m{a="1",b="2",*}`, false)
	f(`m{a=~"x.*"}`, `m{a=~"x.*"}`, false)
	f(`m{a=~"x.*",*}`, `m{a=~"x.*"}`, false)
	f(`m{b!~"y",a!="1",a="2"}`, `m{a="2",a!="1",b!~"y"}`, false)
	f(`m{a!="1",a!="1"}`, `m{a!="1"}`, false)
	f(`m{a=~"\\d+\"\n"}`, `m{a=~"\\d+\"\n"}`, false)
}

func TestParseSelector_ErrorsDescribeTheProblem(t *testing.T) {
	f := func(text, reason, message string) {
		t.Helper()
		sel, err := ParseSelector(text)
		var in *InputError
		if !errors.As(err, &in) || in.Field != "metric" || in.Reason != reason || !strings.Contains(in.Message, message) {
			t.Errorf("ParseSelector(%.60s) = %s, %v, want %s: %s", text, sel, err, reason, message)
		}
	}
	f("", ReasonEmpty, "needs a name")
	f("{a=\"1\"}", ReasonBadMetric, "does not start with a letter")
	f("m{*", ReasonBadMetric, "after *")
	f(`m{*,a="1"}`, ReasonBadMetric, "must come last")
	f(`m{a~"1"}`, ReasonBadMetric, "expected =, !=, =~ or !~")
	f(`m{a=1}`, ReasonBadMetric, "not quoted")
	f(`m{a=~"("}`, ReasonBadPattern, "missing closing )")
	// the parentheses added for anchoring must not balance this pattern
	f(`m{a=~"x)(y"}`, ReasonBadPattern, "unexpected )")
	f(`m{a=~"\\1"}`, ReasonBadPattern, "invalid escape")
	f(`m{a="1",a="2",only}`, ReasonBadMetric, "given twice")
	f(`m{only,a="1"}`, ReasonBadMetric, "after only, which must come last")
	f(`m{a!="1",only}`, ReasonBadMetric, "no operator but =")
	f(`m{a!="1"}x`, ReasonBadMetric, "after the closing brace")
	f(`m{a!="1"`, ReasonBadMetric, "no comma or closing brace")
	f(`m{a=~"`+strings.Repeat("x", MaxPatternBytes+1)+`"}`, ReasonTooLong, "at most 512")
	f(`m{a!="`+strings.Repeat("x", MaxLabelValueBytes+1)+`"}`, ReasonTooLong, "at most 256")
	f(`m{a=~"`+strings.Repeat("x{1000}", 50)+`"}`, ReasonTooLong, "steps in the expression")
	f("m{a!=\"\"}"+strings.Repeat(" ", MaxSelectorBytes), ReasonTooLong, "bytes")
	f(`m{`+strings.Repeat(`a!="1",`, MaxMatchers+1)+`*}`, ReasonTooMany, "more than 80")
}

func TestSelector_Match(t *testing.T) {
	f := func(selector string, want ...Metric) {
		t.Helper()
		all := []Metric{"m", `m{a="1"}`, `m{a="1",b="x"}`, `m{a="12"}`, `m{b="x"}`, "n", `mm{a="1"}`}
		sel, err := ParseSelector(selector)
		if err != nil {
			t.Fatal(err)
		}
		var got []Metric
		for _, m := range all {
			if sel.Match(m) {
				got = append(got, m)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s matches %s, want %s", selector, got, want)
		}
	}
	f("m{only}", "m")
	f(`m{a="1",only}`, `m{a="1"}`)
	f("m", "m", `m{a="1"}`, `m{a="1",b="x"}`, `m{a="12"}`, `m{b="x"}`)
	f(`m{a="1"}`, `m{a="1"}`, `m{a="1",b="x"}`)
	f("m{*}", "m", `m{a="1"}`, `m{a="1",b="x"}`, `m{a="12"}`, `m{b="x"}`)
	f(`m{a="1",*}`, `m{a="1"}`, `m{a="1",b="x"}`)
	f(`m{a="",*}`, "m", `m{b="x"}`)              // a missing label matches as an empty value
	f(`m{a=~"1"}`, `m{a="1"}`, `m{a="1",b="x"}`) // the expression must match the whole value
	f(`m{a=~"1|12"}`, `m{a="1"}`, `m{a="1",b="x"}`, `m{a="12"}`)
	f(`m{a!~"1|"}`, `m{a="12"}`)
	f(`m{a!="1",b=""}`, "m", `m{a="12"}`)
	f(`m{a=~".*",b=~".+"}`, `m{a="1",b="x"}`, `m{b="x"}`)
	f("o{*}")
}

// The canonical text does not depend on the order of the conditions, parses back to itself, and
// matches the expected metrics.
func TestSelector_CanonicalTextProperties(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		values := rapid.SampledFrom([]string{"", "1", "12", "x", `a"\`, "ü", "l\nm"})
		n := rapid.IntRange(0, 4).Draw(t, "matchers")
		var parts []string
		type condition struct{ label, op, value string }
		var conditions []condition
		for range n {
			c := condition{
				rapid.SampledFrom([]string{"a", "b", "_c"}).Draw(t, "label"),
				rapid.SampledFrom([]string{"=", "!=", "=~", "!~"}).Draw(t, "op"),
				values.Draw(t, "value"),
			}
			written := c.value
			if strings.Contains(c.op, "~") {
				written = regexp.QuoteMeta(c.value) + rapid.SampledFrom([]string{"", "|q"}).Draw(t, "or")
			}
			conditions = append(conditions, c)
			parts = append(parts, c.label+c.op+`"`+labelValueEscaper.Replace(written)+`"`)
		}
		sel, err := ParseSelector("m{" + strings.Join(append(slices.Clone(parts), "*"), " , ") + "}")
		if err != nil {
			t.Fatal(err)
		}
		slices.Reverse(parts)
		again, err := ParseSelector("m{" + strings.Join(append(parts, "*"), ",") + "}")
		if err != nil || again.String() != sel.String() {
			t.Fatalf("another order gives %s, %v, want %s", again, err, sel)
		}
		if again, err = ParseSelector(sel.String()); err != nil || again.String() != sel.String() {
			t.Fatalf("reading %s again gives %s, %v", sel, again, err)
		}
		labels := []Label{{"a", values.Draw(t, "a")}, {"b", values.Draw(t, "b")}}
		m, err := canonicalMetric("m", labels)
		if err != nil {
			t.Fatal(err)
		}
		want := true
		for _, c := range conditions {
			have := ""
			for _, l := range labels {
				if l.Name == c.label {
					have = l.Value
				}
			}
			want = want && (have == c.value) == (c.op[0] == '=')
		}
		if got := sel.Match(m); got != want {
			t.Fatalf("%s matches %s: %v, want %v", sel, m, got, want)
		}
	})
}

func FuzzParseSelector(f *testing.F) {
	for _, s := range []string{"m", "m{*}", `m{a="1",*}`, `m{a=~"x.*",b!~"[y",c!="z"}`, `m{a=~"(a{9}){9}"}`, "m{a!=\"\\n\"}", `m{`, `m{__res_a="1",b="y"}`} {
		f.Add(s)
	}
	f.Add(`m{only="",b="y", only}`)
	f.Fuzz(func(t *testing.T, s string) {
		sel, err := ParseSelector(s)
		if err != nil {
			var in *InputError
			if !errors.As(err, &in) || in.Field != "metric" || in.Reason == "" {
				t.Fatalf("ParseSelector(%q): %v", s, err)
			}
			return
		}
		again, err := ParseSelector(sel.String())
		if err != nil || again.String() != sel.String() || len(sel.String()) > len(s) {
			t.Fatalf("ParseSelector(%q) = %q, which parses back as %q, %v", s, sel, again, err)
		}
		if m, one := sel.Metric(); one && (string(m.Only()) != sel.String() || !sel.Match(m) || !sel.Open().Match(m)) {
			t.Fatalf("ParseSelector(%q) = %s, which does not select its own metric %s", s, sel, m)
		}
		sel.Match(`m{a="1",b="y"}`)
		sel.Match(`m{__res_a="1",b="y"}`)
	})
}

func TestParseSelector_RepeatedClassTakesLittleMemory(t *testing.T) {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	sel, err := ParseSelector(`m{a=~"\\pL{900}"}`)
	runtime.ReadMemStats(&after)
	if size := after.TotalAlloc - before.TotalAlloc; err != nil || size > 2<<20 {
		t.Fatalf("ParseSelector = %v after allocating %d bytes, want at most 2 MiB", err, size)
	}

	for length, want := range map[int]bool{899: false, 900: true, 901: false} {
		if got := sel.Conditions()[0].Match(strings.Repeat("é", length)); got != want {
			t.Errorf("Match(%d letters) = %v, want %v", length, got, want)
		}
	}
}
