package suggest

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/queryhint"
	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestReport_OmitsAConditionOnlyInAReadOnlyCommand(t *testing.T) {
	const selector = `x{route="/pya"}`
	wider := translate.Query{Name: "x", Omitted: window.Equalities(window.Label{Name: "route", Value: "/pya"})}
	err := cli.HintedError{Err: window.ErrUnknownMetric, Hints: map[string]queryhint.Hint{selector: {Query: wider}}}

	for kind, want := range map[cli.CommandKind]bool{cli.ReadOnly: true, cli.Changes: false, cli.ChangesNamed: false} {
		cmd := &cobra.Command{Use: "command METRIC"}
		cli.SetKind(kind, cmd)

		var out strings.Builder
		Report(t.Context(), &out, cmd, []string{"command", selector}, err)
		if got := strings.Contains(out.String(), "command x\n"); got != want {
			t.Errorf("Report for the kind %q prints %q, want a suggestion: %t", kind, &out, want)
		}
	}
}
