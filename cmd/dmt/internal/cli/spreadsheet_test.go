package cli

import (
	"strings"
	"testing"
)

func TestKeepAsText_MarksOnlyWhatASpreadsheetInterprets(t *testing.T) {
	wants := map[string]string{"a;=1+1;b": "a;'=1+1;b", `r="a; @x;-1"`: `r="a;' @x;'-1"`}
	for _, name := range []string{"007", "1e5", "MAR-1", "dec1", "SEPT2", "1-March", "TRUE", "false", "3pm", "$5", "(5)", "#N/A"} {
		wants[name] = "'" + name
	}
	for _, name := range []string{"", "*", "web-1", "mars-1", "may", "e1", "true-1", "a;b", "-1"} {
		wants[name] = name
	}

	for name, want := range wants {
		if got := KeepAsText(name); got != want {
			t.Errorf("KeepAsText(%q) = %q, want %q", name, got, want)
		}
	}
}

func TestLocaleHasDecimalComma_FollowsTheFirstVariableThatIsSet(t *testing.T) {
	f := func(all, numeric, lang string, want bool) {
		t.Helper()
		t.Setenv("LC_ALL", all)
		t.Setenv("LC_NUMERIC", numeric)
		t.Setenv("LANG", lang)
		if got := localeHasDecimalComma(); got != want {
			t.Errorf("LC_ALL=%s LC_NUMERIC=%s LANG=%s: comma is %v, want %v", all, numeric, lang, got, want)
		}
	}
	f("", "", "", false)
	f("", "", "de_DE.UTF-8", true)
	f("", "", "de_CH.UTF-8", false)
	f("", "fr_FR@euro", "en_US.UTF-8", true)
	f("C.UTF-8", "de_DE", "de_DE", false)
}

func TestWrite_WithDecimalCommasChangesOnlyNumbers(t *testing.T) {
	table := Table{Header: []string{"name", "p99.9"}}
	table.AddRow(Text("v1.2").Numbers("-0.526"))
	table.AddRow(Text(`a;"b",=1`).Numbers("7"))
	table.AddRow(Text("=1").Numbers(""))

	const want = `name;p99.9
v1.2;"-0,526"
"a;""b"",'=1";7
'=1;
`
	var got strings.Builder
	o := Output{Format: "csv", hasDecimalComma: true}
	if err := o.Write(&got, table, nil); err != nil || got.String() != want {
		t.Errorf("Write = %q, %v, want %q", got.String(), err, want)
	}
}
