package cli

import (
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
)

// SpreadsheetFlag declares --spreadsheet, whose help lists the contents. It sets the command's PreRunE.
func (o *Output) SpreadsheetFlag(cmd *cobra.Command, contents string) {
	cmd.Flags().BoolVar(&o.Spreadsheet, "spreadsheet", false, "print a CSV for people: "+contents)

	cmd.PreRunE = func(*cobra.Command, []string) error {
		switch {
		case !o.Spreadsheet:
		case o.Format == "json":
			return Usagef("--spreadsheet prints CSV, and cannot be combined with JSON output")
		case o.Format == "value":
			return Usagef("--spreadsheet prints CSV, and cannot be combined with -o value")
		default:
			o.Format = "csv"
			if _, err := o.Zone(); err != nil && !o.UTC { // its times have no offset that would show a wrong zone
				return err
			}
		}
		return nil
	}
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

// KeepAsText adds apostrophes where a spreadsheet would interpret a name. Table escapes a formula at its start.
func KeepAsText(name string) string {
	if convertedName().MatchString(name) && datafile.EscapeFormula(name) == name {
		return "'" + name
	}
	return innerFormula().ReplaceAllString(name, "$1'$2")
}
