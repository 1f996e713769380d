package cli

import (
	"cmp"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/text/language"
	"golang.org/x/text/message"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
)

// SpreadsheetFlag declares --spreadsheet, whose help lists the contents, and --decimal. It sets the command's PreRunE.
func (o *Output) SpreadsheetFlag(cmd *cobra.Command, contents string) {
	cmd.Flags().BoolVar(&o.Spreadsheet, "spreadsheet", false, "print a CSV for people: "+contents)
	var decimal string
	ChoiceVar(cmd, &decimal, "decimal", "decimal separator of --spreadsheet; comma puts semicolons between the cells (default: that of the locale)", "", "point", "comma")

	cmd.PreRunE = func(*cobra.Command, []string) error {
		switch {
		case !o.Spreadsheet && decimal != "":
			return Usagef("--decimal needs --spreadsheet; all other output has a decimal point")
		case !o.Spreadsheet:
		case o.Format == "json":
			return Usagef("--spreadsheet prints CSV, and cannot be combined with JSON output")
		case o.Format == "value":
			return Usagef("--spreadsheet prints CSV, and cannot be combined with -o value")
		default:
			o.Format = "csv"
			o.hasDecimalComma = decimal == "comma" || decimal == "" && localeHasDecimalComma()
			if _, err := o.Zone(); err != nil && !o.UTC { // its times have no offset that would show a wrong zone
				return err
			}
		}
		return nil
	}
}

// localeHasDecimalComma looks up the POSIX locale of numbers, such as de_DE.UTF-8@euro. An unknown one has a point.
func localeHasDecimalComma() bool {
	name := cmp.Or(os.Getenv("LC_ALL"), os.Getenv("LC_NUMERIC"), os.Getenv("LANG"))
	name, _, _ = strings.Cut(strings.ReplaceAll(name, "@", "."), ".")
	return strings.Contains(message.NewPrinter(language.Make(name)).Sprint(0.5), ",")
}

// writeWithDecimalCommas writes rows with semicolons between the cells. Unlike package csv, it also quotes a cell with a
// comma, because a spreadsheet may split at both.
func writeWithDecimalCommas(w io.Writer, rows []Row) error {
	format := func(cell TableCell) string {
		text := strings.ReplaceAll(cell.Text, ".", ",")
		if cell.Kind == TextCell {
			text = formulaAfterComma().ReplaceAllString(datafile.EscapeFormula(cell.Text), ",'$1")
		}
		if strings.ContainsAny(text, ",;\"\t\r\n") {
			return `"` + strings.ReplaceAll(text, `"`, `""`) + `"`
		}
		return text
	}

	lines := lists.Map(rows, func(row Row) string { return strings.Join(lists.Map(row, format), ";") + "\n" })
	_, err := io.WriteString(w, strings.Join(lines, ""))
	return err
}

// Clock formats a Unix time in the display zone, in a form that spreadsheets read as a time.
func (o *Output) Clock(unix int64) string {
	return time.Unix(unix, 0).In(o.Location()).Format(time.DateTime)
}

// convertedName matches the names that a spreadsheet in English may turn into a number, a date, a time, a truth value
// or an error, such as 007, 1e5, (5), MAR-1, 3pm, TRUE or #N/A.
var convertedName = lazy.Regexp(`(?i)^ *(true|false|#.*|(` + monthNames + `|[ ,/(\p{Sc}-])*[0-9.](` + monthNames +
	`|[ap]m?|[0-9.,:/%etz +)\p{Sc}-])*) *$`)

const monthNames = `jan(uary)?|feb(ruary)?|mar(ch)?|apr(il)?|may|june?|july?|aug(ust)?|sep(t|tember)?|oct(ober)?|(nov|dec)(ember)?`

// innerFormula matches a formula after a separator other than the comma. A spreadsheet that splits there ignores the
// quotes of the cell, because they do not follow its own separator.
var innerFormula = lazy.Regexp(`([;\t])([ "]*[-=+@])`)

// formulaAfterComma is the counterpart of innerFormula for cells between semicolons.
var formulaAfterComma = lazy.Regexp(`,([ "]*[-=+@])`)

// KeepAsText adds apostrophes where a spreadsheet would interpret a name. Table escapes a formula at its start.
func KeepAsText(name string) string {
	if convertedName().MatchString(name) && datafile.EscapeFormula(name) == name {
		return "'" + name
	}
	return innerFormula().ReplaceAllString(name, "$1'$2")
}
