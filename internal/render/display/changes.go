package display

import (
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// describeDirection returns the word for a change. Only durations become slower or faster.
func describeDirection(c window.Change, isTime bool) window.Change {
	switch {
	case !isTime && c == window.Slower:
		return "higher"
	case !isTime && c == window.Faster:
		return "lower"
	}
	return c
}

// SelectedLabels returns the labels whose values a selector prescribes.
func SelectedLabels(selector window.Metric) (labels []window.Label) {
	parsed, _ := window.ParseSelector(string(selector)) // after an error, it has no conditions
	for _, condition := range parsed.Conditions() {
		if value, isEquality := condition.Equals(); isEquality {
			labels = append(labels, window.Label{Name: condition.Label(), Value: value})
		}
	}
	return labels
}

// MetricChange describes the size of a change, such as "median 2.1 times slower". Unless the values are known to be
// durations, it says "higher" or "lower".
func MetricChange(c window.MetricChange, isTime bool) string {
	direction := describeDirection(c.Change, isTime)
	if c.Factor == 0 {
		return fmt.Sprintf("%s %s", c.Statistic, direction)
	}
	return string(c.Statistic) + " " + timesChanged(c.Factor, direction)
}

// MovedMost returns the conditions of the first cause of a change, or else of its first mover, without those that the
// selector of the change has. The text describes how their series have changed, in the words of MetricChange, and counts
// the further ones. Both are empty if no part of the selector's series stands out.
func MovedMost(c window.MetricChange, isTime bool) (conditions, text string) {
	selected := SelectedLabels(c.Metric)
	describe := func(labels []window.Label, node string) string {
		labels = slices.DeleteFunc(slices.Clone(labels), func(l window.Label) bool { return slices.Contains(selected, l) })
		return Conditions(window.Cause{Labels: labels, Node: node})
	}

	further := len(c.Causes) - 1
	switch {
	case len(c.Causes) > 0:
		conditions = describe(c.Causes[0].Labels, c.Causes[0].Node)
		text = string(describeDirection(c.Causes[0].Change, isTime))
	case len(c.Movers) > 0:
		conditions = describe(c.Movers[0].Labels, c.Movers[0].Node)
		text = string(describeDirection(c.Movers[0].Change, isTime))
		further = len(c.Movers) - 1
	}
	if conditions == "" {
		return "", ""
	}

	for _, m := range c.Movers { // only a mover has a factor
		m.Change = describeDirection(m.Change, isTime)
		if describe(m.Labels, m.Node) == conditions && string(m.Change) == text {
			text = MoverChange(m)
		}
	}
	if further > 0 {
		text += fmt.Sprintf("; %d more in the explanation", further)
	}
	return conditions, text
}

// ChangesSummary states in sentences how many disruptions and changes were found, and how many names could not be judged.
func ChangesSummary(c window.Changes) string {
	examined := fmt.Sprintf("%d metric names", c.Examined)
	if c.Examined == 1 {
		examined = "1 metric name"
	}

	var found []string
	count := func(n int, noun string) {
		if n == 1 {
			found = append(found, "1 "+noun)
		} else if n > 1 {
			found = append(found, fmt.Sprintf("%d %ss", n, noun))
		}
	}
	count(len(c.Disruptions)+c.OmittedDisruptions, "disruption")
	count(len(c.Changes)+c.Omitted, "change")

	text := "Found no unusual change in " + examined + "."
	switch {
	case c.Examined == 0 && len(c.Disruptions) > 0:
		text = "Found " + found[0] + ". No metric has values in enough steps to find another change."
	case c.Examined == 0:
		text = "No metric has values in enough steps to find a change."
	case len(found) > 0:
		text = "Found " + strings.Join(found, " and ") + " in " + examined + "."
	}

	var unjudged []string
	if names := c.Names - c.Examined - c.Idle; names > 0 && c.Examined > 0 {
		unjudged = append(unjudged, fmt.Sprintf("%d more", names))
	}
	if c.UnjudgedGroups > 0 {
		unjudged = append(unjudged, fmt.Sprintf("%d of the groups by %s", c.UnjudgedGroups, strings.Join(c.GroupBy, " and ")))
	}
	if len(unjudged) > 0 {
		heading := " Too few values to judge: "
		if c.UnjudgedGroups > 0 && len(c.Warnings) > 0 {
			heading = " Not judged: " // a warning may give another reason, such as a lack of time
		}
		text += heading + strings.Join(unjudged, ", and ") + "."
	}

	if c.Idle > 0 {
		text += fmt.Sprintf(" Names without values: %d.", c.Idle)
	}
	return text
}

// NodeIsNoLabel is the advice for a search for changes that selects or divides by "instance" or "node".
const NodeIsNoLabel = "the node is not a label: dmt explain compares each node with its own past"
