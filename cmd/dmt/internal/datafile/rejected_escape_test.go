package datafile

import (
	"encoding/csv"
	"regexp"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestFormulaEscaper_LeavesNoFormulaAndIsReversible(t *testing.T) {
	formula := regexp.MustCompile(`^ *([=+@]|-[^\d.,"\s])`)
	rapid.Check(t, func(t *rapid.T) {
		delimiter := rapid.SampledFrom([]byte{0, ',', ';', ' ', ':'}).Draw(t, "delimiter")
		text := rapid.StringOf(rapid.SampledFrom([]rune(",;:\t\n \"'=+-@1a"))).Draw(t, "text")
		e := newFormulaEscaper(delimiter)

		escaped := e.escape(text)
		if got := e.unescape(escaped); got != text {
			t.Fatalf("unescape(%q) = %q, want %q", escaped, got, text)
		}

		for _, separator := range ",;\t" {
			r := csv.NewReader(strings.NewReader(escaped))
			r.Comma = separator
			r.LazyQuotes = true
			r.FieldsPerRecord = -1
			for _, row := range must(r.ReadAll()) {
				for _, cell := range row {
					if formula.MatchString(cell) {
						t.Fatalf("%q, split at %q, has the formula %q", escaped, separator, cell)
					}
				}
			}
		}
	})
}

func TestFormulaEscaper_ReadsAQuotedCellToItsEnd(t *testing.T) {
	for text, want := range map[string]string{
		`a,"-1,2+B1"`:   `a,"'-1,2+B1"`,
		"a,\"-1\nB1\"":  "a,\"'-1\nB1\"",
		`a,"-1""&B1"`:   `a,"'-1""&B1"`,
		`a,"-1,5","-2"`: `a,"-1,5","-2"`,
	} {
		if got := newFormulaEscaper(',').escape(text); got != want {
			t.Errorf("escape(%q) = %q, want %q", text, got, want)
		}
	}
}

func TestRead_EscapedRejectedRowsKeepTheirValues(t *testing.T) {
	f := func(text, wantInFile string, o Options) {
		t.Helper()
		rejected := rejectedFile(t, text, o)
		if !strings.Contains(rejected, wantInFile) {
			t.Errorf("the rejected rows are %q, want %q in them", rejected, wantInFile)
		}

		all, _, err := readAll(strings.NewReader(strings.Replace(text, "XXX", "1795428000", 1)), o)
		if err != nil {
			t.Fatal(err)
		}
		wantRows(t, strings.Replace(rejected, "XXX", "1795428000", 1), Options{Metric: o.Metric}, all[len(all)-1])
	}

	const top = "time,node,value\n1795428000,a,1\n"
	f(top+"XXX,=a,-1.5\n", "XXX,'=a,-1.5\n", Options{})
	f(top+"XXX,-a,+2\n", "XXX,'-a,'+2\n", Options{})
	f(top+"XXX,\"@a;=b\",-2e-3\n", `XXX,"'@a;'=b",-2e-3`, Options{})
	f(top+"XXX,''=a,1\n", "XXX,'''=a,1", Options{})
	f("@timestamp;node;value\n1795428000;a;1,5\nXXX;a;-2,5\n", "'@timestamp;node;value\nXXX;a;-2,5", Options{})
	f("time:node:value\n1795428000:a:1\nXXX:=a:-3\n", "XXX:'=a:-3", Options{Delimiter: ":"})
	f(`{"time":1795428000,"node":"a","value":1}`+"\n"+`{"time":XXX,"node":"a,=b","value":-1}`+"\n", `"a,'=b"`, Options{})
}
