package display

import (
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/query/changes"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxNamed limits the elements of a list within one line. More would not fit a phone, and fewer would hide more names.
const maxNamed = 5

// RequestRate returns the requests a second.
func RequestRate(r window.Requests) float64 {
	return float64(r.Count) / float64(max(1, r.Span.Seconds()))
}

// DisruptionState returns the state of the service in a few words, such as "stopped". A time can follow it.
func DisruptionState(d window.Disruption) string {
	switch {
	case d.Kind == window.DisruptionSilent && d.HasEnded:
		return "all senders were silent"
	case d.Kind == window.DisruptionSilent:
		return "all senders are silent"
	case d.Kind == window.DisruptionStopped && hasRemainingTraffic(d):
		return "nearly stopped"
	}
	return string(d.Kind)
}

// hasRemainingTraffic reports whether a stopped service has kept over a hundredth of its requests. The first minute of
// a stop may still have the requests of a few seconds.
func hasRemainingTraffic(d window.Disruption) bool {
	const firstSeconds = 20
	return float64(d.After.Count) > RequestRate(d.Before)*max(firstSeconds, float64(d.After.Span.Seconds())/100)
}

// DisruptionFigures returns the figure that shows a disruption, with its values before and during it.
func DisruptionFigures(d window.Disruption) (name, before, after string) {
	if d.Kind != window.DisruptionFailing {
		return "requests", ThreeDigits(RequestRate(d.Before)) + "/s", ThreeDigits(RequestRate(d.After)) + "/s"
	}

	share := func(r window.Requests) string {
		if r.Failed == 0 {
			return "0 %"
		}
		return formatPercent(float64(r.Failed)/float64(r.Count), r.Failed == r.Count)
	}
	return "failed", share(d.Before), share(d.After)
}

// DisruptionCounts states the exact counts of a disruption, such as "540 of 900 requests".
func DisruptionCounts(d window.Disruption) string {
	if d.Kind != window.DisruptionFailing {
		length := func(r window.Requests) string {
			return window.FormatDuration(window.Width(r.Span.Seconds()).Duration())
		}
		return fmt.Sprintf("%d in %s, then %d in %s", d.Before.Count, length(d.Before), d.After.Count, length(d.After))
	}

	text := fmt.Sprintf("%d of %d requests", d.After.Failed, d.After.Count)
	if len(d.FailedLabels) > 0 {
		text += ", most often with " + Labels(d.FailedLabels)
	}
	return text
}

// OtherNames lists the further names that show a disruption. It is empty if there are none.
func OtherNames(d window.Disruption) string {
	var names []string
	for _, selector := range d.Others {
		if name := selector.Name(); name != d.Name && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return JoinFirst(names)
}

// JoinFirst joins the first few texts by commas, and counts the others.
func JoinFirst(texts []string) string {
	if len(texts) <= maxNamed {
		return strings.Join(texts, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(texts[:maxNamed], ", "), len(texts)-maxNamed)
}

// FoldChanges returns the indexes of the changes that get a row, and those of the ordinary falls, which share a line. The
// remaining ones are the effects of a disruption.
func FoldChanges(c window.Changes) (rows, falls []int) {
	for i, change := range c.Changes {
		switch {
		case slices.ContainsFunc(c.Disruptions, func(d window.Disruption) bool { return slices.Contains(d.Effects, i) }):
		case change.Change == window.Faster && change.Factor > 1.0/changes.MinCollapse:
			falls = append(falls, i)
		default:
			rows = append(rows, i)
		}
	}
	return rows, falls
}
