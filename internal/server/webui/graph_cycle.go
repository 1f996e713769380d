package webui

import (
	"context"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/server/promql"
	"github.com/distributed-median-tracker/dmt/window"
)

// A scrape puts all values of its interval into one bucket. Steps with unequal numbers of scrapes give the heat
// map stripes, a rate ripples, and all graphs false gaps. This file fits the steps to the senders' cycle.

const (
	// A cycle may be as long as alwaysFittedSeconds, which is a multiple of 15, 20, 30, 45 and 60 s. A longer one
	// must fit minCycles times into the window. With a higher limit, one slow sender leaves a graph with hardly
	// any steps. With a lower one, mixed intervals give stripes.
	alwaysFittedSeconds = 180
	minCycles           = 5

	// maxFittedStep is the step from which no cycle is looked for. It is a multiple of all common ones, and has
	// so many of any other that one more or less is hardly visible.
	maxFittedStep = 30 * window.Minute
)

// senderCycle is the time after which the points of a graph's senders repeat. The zero value stands for senders
// that suit any step, and changes nothing.
type senderCycle struct {
	length window.Width
	span   window.Span // the graph's window, widened to whole cycles
}

// findSenderCycle infers the cycle for a graph of q that covers span, and would otherwise have the given step.
func (ui *UI) findSenderCycle(ctx context.Context, q window.Query, span window.Span, step window.Width, tiers window.Tiers) (senderCycle, error) {
	sel, err := api.SelectorFromProto(string(q.Metric))
	if err != nil || step >= maxFittedStep {
		return senderCycle{}, err
	}

	// The scrapes of the last bucket may still be on their way, and would break the pattern.
	now := ui.Reader.Now()
	settled := span
	settled.To = min(span.To, now.Add(-tiers.Base().Duration()).Unix())
	if settled.Empty() {
		settled.From = settled.To - 1
	}

	senders := promql.LagQuery{Name: sel.Name(), Span: settled, ByJob: true}
	for _, c := range sel.Open().Conditions() {
		senders.Conditions = append(senders.Conditions, match.FromSelector(c))
	}

	// The cycle of all nodes must do if the selected ones are patterns, which a condition cannot express, or
	// if only the fleet rows still have base buckets.
	isPattern := func(node string) bool { return window.EscapeNode(node) != node }
	hasNodeRows := settled.To > tiers[0].Horizon(now.Unix())
	if hasNodeRows && len(q.Nodes) > 0 && !slices.ContainsFunc(q.Nodes, isPattern) {
		senders.Conditions = append(senders.Conditions, match.In(match.Node, q.Nodes...))
	}

	seconds, err := promql.FindCommonCycle(ctx, ui.Reader, tiers, senders, max(alwaysFittedSeconds, span.Seconds()/minCycles))
	length := window.Width(seconds)
	if err != nil || length == tiers.Base() {
		return senderCycle{}, err
	}
	return senderCycle{length, span.Outward(length)}, nil
}

// fitStep rounds a step up to whole cycles. One of several minutes remains whole minutes, because the older
// values of a long window may be kept only in such buckets.
func (c senderCycle) fitStep(step window.Width) window.Width {
	if c.length == 0 {
		return step
	}

	fitted := window.Width(c.length.Ceil(int64(step)))
	for step > window.Minute && fitted%window.Minute != 0 {
		fitted += c.length
	}
	return fitted
}

// widenWindow returns q with a window of whole cycles. Otherwise its first and last step would have either no
// scrape, or the values of more time than they cover.
func (c senderCycle) widenWindow(q window.Query) window.Query {
	if c.length != 0 {
		q.Span = c.span
		q.Period = ""
	}
	return q
}
