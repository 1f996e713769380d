package removalcmd

import (
	"context"
	"fmt"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/window"
)

// previewLabelSets prints how many label sets match. A failure only gives a warning: a delete may be the remedy for it.
func previewLabelSets(ctx context.Context, s cli.Streams, a *cli.RequestFlags, r removal) error {
	return a.WithClient(ctx, func(requestCtx context.Context, cl *client.Client) error {
		requestCtx, cancel := context.WithTimeout(requestCtx, previewTimeout)
		defer cancel()

		match, err := cl.MatchLabelSets(requestCtx, string(r.Metric))
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			cli.Notef(s.Err, "warning: cannot check which label sets the selector matches, so it may match all of %s: %v", r.Metric.Name(), err)
		default:
			printLabelSetMatch(s, r.Metric.Name(), match, r)
		}
		return nil
	})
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
