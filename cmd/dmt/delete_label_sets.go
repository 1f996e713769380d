package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/server/hint"
	"github.com/distributed-median-tracker/dmt/window"
)

// previewLabelSets warns of the labels in a selector that no metric of its name has. Unless the command runs
// without asking, it also prints how many label sets match. A failure only gives a warning: a delete may be the
// remedy for it.
func (c *confirmFlags) previewLabelSets(ctx context.Context, s cli.Streams, a *cli.RequestFlags, r removal) error {
	sel, err := window.ParseSelector(string(r.Metric))
	if err != nil {
		return err
	}
	labels := labelsOfSelector(sel)

	showsCount := c.isShown()
	timeout := previewTimeout
	if !showsCount {
		if len(labels) == 0 {
			return nil
		}
		timeout = labelSetCheckTimeout
	}

	return a.WithClient(ctx, func(requestCtx context.Context, cl *client.Client) error {
		requestCtx, cancel := context.WithTimeout(requestCtx, timeout)
		defer cancel()

		match, err := cl.MatchLabelSets(requestCtx, sel.String())
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			cli.Notef(s.Err, "warning: cannot check which label sets the selector matches, so it may match all of %s: %v", sel.Name(), err)
			return nil
		}

		if showsCount {
			printLabelSetMatch(s, sel.Name(), match, r)
		}
		warnOfUnknownLabels(s, sel.Name(), labels, match)
		return nil
	})
}

func warnOfUnknownLabels(s cli.Streams, name string, labels []string, match window.LabelSetMatch) {
	checked := name
	if match.Quarantined == nil {
		checked += " outside a quarantine"
	}

	for _, label := range labels {
		if !slices.Contains(match.Labels, label) && !slices.Contains(match.Labels, window.ResourcePrefix+label) {
			cli.Notef(s.Err, "warning: no metric of %s has the label %q, so it counts as empty in all of them; %s has %s",
				checked, label, name, hint.DescribeLabels(match.Labels))
		}
	}
}

// labelsOfSelector returns the sorted label names that a selector mentions.
func labelsOfSelector(sel window.Selector) (names []string) {
	if metric, isSingle := sel.Metric(); isSingle {
		for _, l := range metric.Labels() {
			names = append(names, l.Name)
		}
	}
	for _, condition := range sel.Conditions() {
		names = append(names, condition.Label())
	}

	slices.Sort(names)
	return slices.Compact(names)
}

func printLabelSetMatch(s cli.Streams, name string, match window.LabelSetMatch, r removal) {
	if r.takes(false) {
		printLabelSetCount(s, match.Visible, "of "+name)
	}

	switch {
	case !r.takes(true):
	case match.Quarantined == nil:
		cli.Notef(s.Err, "this server cannot count the label sets with quarantined values, which the selector may match too")
	case match.Quarantined.Total > 0 || !r.takes(false):
		printLabelSetCount(s, *match.Quarantined, "with quarantined values of "+name)
	}
}

func printLabelSetCount(s cli.Streams, count window.LabelSetCount, which string) {
	text := fmt.Sprintf("the selector matches %s of %s label sets %s",
		cli.WithThousands(uint64(count.Matched)), cli.WithThousands(uint64(count.Total)), which)
	if count.Matched > 0 {
		text += ":"
	}
	cli.Notef(s.Err, "%s", text)

	for _, m := range count.Examples {
		cli.Notef(s.Err, "  %s", m)
	}
	if rest := count.Matched - len(count.Examples); rest > 0 {
		cli.Notef(s.Err, "  and %s more", cli.WithThousands(uint64(rest)))
	}
}
