package raftfsm

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// checkExceptions rejects a selector with an exception, such as env!="prod", that spares no label set of the name. Its
// label or its value is then probably misspelt, and the selector takes the very values that it should spare.
func (n *Node) checkExceptions(ctx context.Context, selector string) error {
	sel, err := window.ParseSelector(selector)
	if err != nil {
		return err
	}

	for _, c := range sel.Conditions() {
		if !isException(c) {
			continue
		}
		alone, err := window.ParseSelector(sel.Name() + "{" + c.String() + "}")
		if err != nil {
			return err
		}
		match, err := n.db.MatchLabelSets(ctx, alone)
		if err != nil {
			return err
		}
		if match.Visible.Matched < match.Visible.Total || match.Quarantined.Matched < match.Quarantined.Total {
			continue
		}

		// A command that takes nothing succeeds, so that it can be repeated.
		whole, err := n.db.MatchLabelSets(ctx, sel)
		if err != nil || whole.Visible.Matched+whole.Quarantined.Matched == 0 {
			return err
		}
		return idleExceptionError(sel.Name(), c, match.Labels)
	}
	return nil
}

// isException reports whether a condition selects values that it does not name. The conditions that ask only whether
// the label is present, and the one that matches everything, say what they mean.
func isException(c window.Condition) bool {
	switch test := strings.TrimPrefix(c.String(), c.Label()); test {
	case `=""`, `=~""`, `!=""`, `!~""`, `!~".+"`, `=~".*"`:
		return false
	default:
		return strings.HasPrefix(test, "!") || c.Match("")
	}
}

func idleExceptionError(name string, c window.Condition, labels []string) error {
	var advice string
	switch {
	case slices.Contains(labels, c.Label()) || slices.Contains(labels, window.ResourcePrefix+c.Label()):
		advice = fmt.Sprintf("every label set of %s meets it. Correct its value, or select the values to take with = or =~", name)
	case translate.IsNodeLabel(c.Label()):
		advice = "the node is not a label. Omit the condition, and list the nodes to take"
	default:
		advice = fmt.Sprintf("%s has %s. Correct the label, or omit the condition", name, translate.DescribeLabels(labels))
	}
	return &window.InputError{Field: "metric", Reason: window.ReasonSparesNothing, Message: fmt.Sprintf("%s spares nothing, because %s", c, advice)}
}

// checkCoarsening returns the spans in which an aligned command lowers the resolution of other values. If it may not,
// the error's Limit is the earliest start that avoids the loss.
func (n *Node) checkCoarsening(ctx context.Context, o removalCommand) ([]storage.LostResolution, error) {
	lost, err := n.db.FindCoarsening(ctx, o.entry)
	if err != nil || len(lost) == 0 || o.allowCoarsening {
		return lost, err
	}

	oldest, end := lost[0], window.FormatTime(lost[len(lost)-1].Span.To)
	return nil, &window.InputError{
		Field: "allow_coarsening", Reason: window.ReasonCoarsens, Limit: end,
		Message: fmt.Sprintf("is required, because from %s to %s the history of all nodes would permanently keep only buckets of up to %s. "+
			"Without it, only later values can be %s: start the window after that span", window.FormatTime(oldest.Span.From), end, oldest.Width, o.verbForErrors),
	}
}
