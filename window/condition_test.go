package window

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestCondition_GivesItsParts(t *testing.T) {
	for _, tc := range []struct {
		text, negated       string
		op                  Operator
		value               string
		isNegated, isRegexp bool
	}{
		{`a="x\"\\\n"`, `a!="x\"\\\n"`, OpEqual, "x\"\\\n", false, false},
		{`a!="x"`, `a="x"`, OpNotEqual, "x", true, false},
		{`a=~"x|\\d"`, `a!~"x|\\d"`, OpMatch, `x|\d`, false, true},
		{`a!~""`, `a=~""`, OpNotMatch, "", true, true},
	} {
		sel, err := ParseSelector("m{" + tc.text + ",*}")
		if err != nil {
			t.Fatal(err)
		}
		parsed, built := sel.Conditions()[0], NewCondition("a", tc.op, tc.value)

		if parsed.Operator() != tc.op || parsed.Value() != tc.value || parsed.Compare(built) != 0 || built.String() != tc.text {
			t.Errorf("%s has the operator %v and the value %q, want those of %s", tc.text, parsed.Operator(), parsed.Value(), built)
		}
		if tc.op.IsNegated() != tc.isNegated || tc.op.IsRegexp() != tc.isRegexp {
			t.Errorf("%v: IsNegated, IsRegexp = %v, %v; want %v, %v", tc.op, tc.op.IsNegated(), tc.op.IsRegexp(), tc.isNegated, tc.isRegexp)
		}
		if op, ok := ParseOperator(tc.op.String()); op != tc.op || !ok {
			t.Errorf("ParseOperator(%q) = %v, %v", tc.op, op, ok)
		}

		negated := parsed.Negate()
		if negated.String() != tc.negated || negated.Compare(parsed) == 0 {
			t.Errorf("Negate(%s) = %s, want %s", parsed, negated, tc.negated)
		}
		for _, value := range []string{"", "x", "7", "xx", tc.value} {
			if want := parsed.Match(value); built.Match(value) != want || negated.Match(value) == want {
				t.Errorf("%s on %q: built %v, negated %v; want %v, %v", parsed, value, built.Match(value), negated.Match(value), want, !want)
			}
		}
	}

	if op, ok := ParseOperator("=="); ok {
		t.Errorf(`ParseOperator("==") = %v, want none`, op)
	}
	if invalid := NewCondition("a", OpNotMatch, "("); invalid.Match("x") {
		t.Errorf("%s matches x, want no value", invalid)
	}
}

// NewSelector must return the selector or the error that ParseSelector returns for the same conditions.
func TestNewSelector_AgreesWithTheParser(t *testing.T) {
	numbered := func(n int, value string) (conditions []Condition) {
		for i := range n {
			conditions = append(conditions, NewCondition(fmt.Sprint("l", i), OpEqual, value))
		}
		return conditions
	}

	for _, conditions := range [][]Condition{
		nil,
		Equalities(Label{"b", "\"\\\n"}, Label{"a", ""}, Label{"a", ""}),
		{NewCondition("a", OpNotMatch, "y"), NewCondition("a", OpMatch, "x.*"), NewCondition("a", OpNotEqual, "z")},
		{NewCondition("a", OpMatch, "(")},
		{NewCondition("a", OpMatch, strings.Repeat("x", MaxPatternBytes))},
		{NewCondition("a", OpMatch, strings.Repeat("x", MaxPatternBytes+1))},
		numbered(1, strings.Repeat("x", MaxLabelValueBytes+1)),
		numbered(1, "\t"),
		numbered(1, "\xff"),
		numbered(MaxMatchers, "x"),
		numbered(MaxMatchers+1, "x"),
		numbered(MaxMatchers, strings.Repeat("x", MaxLabelValueBytes)),
	} {
		text := "m{"
		for _, c := range conditions {
			text += c.String() + ","
		}
		want, wantErr := ParseSelector(strings.TrimSuffix(text, ",") + "}")

		given := slices.Clone(conditions)
		got, err := NewSelector("m", conditions...)
		if got.String() != want.String() || fmt.Sprint(err) != fmt.Sprint(wantErr) || got.Match(`m{a="xx"}`) != want.Match(`m{a="xx"}`) {
			t.Errorf("NewSelector(%.60s) = %.60s, %v; want %.60s, %v", text, got, err, want, wantErr)
		}
		if !slices.Equal(conditions, given) {
			t.Errorf("NewSelector(%.60s) changed its arguments", text)
		}
	}
}

func TestNewSelector_RejectsSyntaxInNames(t *testing.T) {
	for _, names := range [][2]string{{"", "a"}, {"m{", "a"}, {"m", ""}, {"m", "a:b"}, {"m", `a="x",b`}} {
		if sel, err := NewSelector(names[0], NewCondition(names[1], OpEqual, "x")); err == nil {
			t.Errorf("NewSelector with the names %q = %s, want an error", names, sel)
		}
	}
}

func TestSelector_OpenAllowsFurtherLabels(t *testing.T) {
	for text, want := range map[string]string{"": "", "m{only}": "m", `m{b="",a="x",only}`: `m{a="x",b=""}`, `m{a!="y"}`: `m{a!="y"}`} {
		sel, _ := ParseSelector(text)
		if got := sel.Open(); got.String() != want || got.Match(`m{a="x",c="z"}`) != (text != "") {
			t.Errorf("Open(%s) = %s, want %s, which matches further labels", text, got, want)
		}
	}
}

func TestExactMetric_RepairsNothing(t *testing.T) {
	for _, tc := range []struct {
		labels []Label
		want   Metric // "" for an error
	}{
		{nil, "m"},
		{[]Label{{"b", "\"\n"}, {"a", ""}}, `m{a="",b="\"\n"}`},
		{[]Label{{"a", "\t"}}, ""},
		{[]Label{{"a", strings.Repeat("x", MaxLabelValueBytes+1)}}, ""},
		{[]Label{{"a", "x"}, {"a", "x"}}, ""},
		{[]Label{{`a="x",b`, "y"}}, ""},
	} {
		if got, err := ExactMetric("m", tc.labels...); got != tc.want || (err != nil) != (tc.want == "") {
			t.Errorf("ExactMetric(m, %q) = %s, %v; want %q", tc.labels, got, err, tc.want)
		}
	}
}
