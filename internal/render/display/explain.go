package display

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// Conditions formats the conditions of a cause, such as: route="/pay", node web-1.
func Conditions(c window.Cause) string {
	var parts []string
	for _, l := range c.Labels {
		parts = append(parts, Labels([]window.Label{l}))
	}
	if c.Node != "" {
		parts = append(parts, "node "+c.Node)
	}
	return strings.Join(parts, ", ")
}

// MoverConditions formats the condition of a mover, such as: peer="cart".
func MoverConditions(m window.Mover) string {
	return Conditions(window.Cause{Labels: m.Labels, Node: m.Node})
}

// MoverChange describes the change of a mover, such as "about 12 times slower".
func MoverChange(m window.Mover) string {
	if m.Factor == 0 {
		return string(m.Change)
	}
	return "about " + timesChanged(m.Factor, m.Change)
}

// timesChanged formats the positive ratio of a change with two digits, such as "12 times faster" for 0.083.
func timesChanged(factor float64, change window.Change) string {
	text := strconv.FormatFloat(max(factor, 1/factor), 'g', 2, 64)
	twoDigits, _ := strconv.ParseFloat(text, 64) // cannot fail: it is a formatted number
	return fmt.Sprintf("%.6g times %s", twoDigits, change)
}

// MoverDetail describes the quantile q of a mover, its share of the values and its aliases, in sentences.
func MoverDetail(q float64, m window.Mover) string {
	share := 100 * m.Selected.Current.Share
	text := fmt.Sprintf("They have %.3g%% of the values, and their %s %s.", share, QuantileName(q), Movement(m.Selected))
	if m.Selected.Base.Count == 0 {
		text = fmt.Sprintf("They are new, have %.3g%% of the values, and are compared with the series that they replace.", share)
	}
	return text + aliasSentence(m.Aliases)
}

// NoMovers is the sentence for an explanation without movers.
const NoMovers = "No single label or node has clearly moved further than the others."

// OtherQuantile states that another quantile has moved, in a sentence.
func OtherQuantile(c window.QuantileChange) string {
	return fmt.Sprintf("The %s has moved further: it %s.", QuantileName(c.Q), Movement(c.All))
}

// WithUnit applies formatUnit to the movement of c in a sentence, and leaves the other numbers of the sentence alone.
func WithUnit(sentence string, c window.Comparison, formatUnit func(string) string) string {
	movement := Movement(c)
	return strings.Replace(sentence, movement, formatUnit(movement), 1)
}

// Movement describes how a quantile has moved, such as "went from 5 to 10".
func Movement(c window.Comparison) string {
	from, to := Value(c.Base.Quantile), Value(c.Current.Quantile)
	if from == to {
		return "was " + from + " in both windows"
	}
	return "went from " + from + " to " + to
}

var verdictTexts = map[string]string{
	string(window.Everywhere):  "The change is spread over the series, and no selector stands out.",
	string(window.Unchanged):   "Any change is too small to explain.",
	string(window.FewValues):   "There are too few values to tell a change from chance: compare longer windows, or a less extreme quantile.",
	string(window.WideBuckets): "The buckets of the histograms are too wide to tell whether it has changed; see " + Manual + ".",
	string(window.NoisySeries): "Series have moved so much in both directions that none stands out: compare longer windows.",
}

// Verdict states the verdict of an explanation in two sentences.
func Verdict(e window.Explanation) string {
	if e.All.Base.Count == 0 || e.All.Current.Count == 0 {
		return "One of the windows has no values, so there is nothing to compare."
	}
	text := verdictTexts[string(e.Verdict)] + verdictTexts[string(e.Doubt)]
	n := len(e.Causes)
	if e.Verdict == window.Everywhere && e.Series == 1 && string(e.Current.Metric) == e.Current.Metric.Name()+"{*}" {
		text = "Only one series is selected, so there are no labels to compare."
	} else if e.Verdict == window.Everywhere && e.Series == 1 {
		text = "Only one series is selected; " + e.Current.Metric.Name() + "{*} selects all label sets."
	} else if e.Verdict == window.Unchanged && len(e.Movers) > 0 {
		text = "Any change of it is too small to explain, but some series have moved."
	} else if e.Verdict == window.Everywhere && len(e.Movers) > 0 {
		text = "No selector accounts for the change alone, but some series have moved further than the others."
	} else if n == 1 {
		text = "The evidence points to one selector."
	} else if n > 1 {
		text = fmt.Sprintf("The evidence points to %d selectors, the strongest first.", n)
	}
	return fmt.Sprintf("The %s %s. %s", QuantileName(e.Q), Movement(e.All), text)
}

// Change describes the change of a cause in a sentence.
func Change(c window.Cause) string {
	before, after := c.Selected.Base, c.Selected.Current
	text := "These series became " + string(c.Change) + "."
	switch isTraffic := c.Change == window.Busier || c.Change == window.Quieter; {
	case isTraffic && before.Count == 0:
		text = fmt.Sprintf("These series are new, and have %.3g%% of the values.", 100*after.Share)
	case isTraffic && after.Count == 0:
		text = fmt.Sprintf("These series have ended, and had %.3g%% of the values.", 100*before.Share)
	case isTraffic:
		text = fmt.Sprintf("These series became %s, from %.3g%% to %.3g%% of the values.", c.Change, 100*before.Share, 100*after.Share)
	case before.Count == 0:
		text = "These series are new, and " + string(c.Change) + " than comparable series were before."
	case after.Count == 0:
		text = "These series have ended, and comparable series are now " + string(c.Change) + "."
	}
	return text + aliasSentence(c.Aliases)
}

// aliasSentence returns a sentence with a leading space, or nothing without aliases.
func aliasSentence(aliases []window.Label) string {
	if len(aliases) == 0 {
		return ""
	}
	return " The same series have " + Conditions(window.Cause{Labels: aliases}) + "."
}

// ExplanationNotes returns sentences on the series that no cause selects, and on the limits of the search.
func ExplanationNotes(e window.Explanation) (notes []string) {
	if rest := e.Remainder; len(e.Causes) > 0 && rest.Base.Count > 0 && rest.Current.Count > 0 {
		ending := map[window.Verdict]string{
			window.Everywhere: ", a change in which no selector stands out", window.Localised: ", and there are further causes",
		}[e.RemainderVerdict]
		notes = append(notes, fmt.Sprintf("Without the named series, the %s %s%s.", QuantileName(e.Q), Movement(rest), ending))
	}
	if e.Narrowed {
		notes = append(notes, "There were too many candidates, so the search was narrowed to the most promising: "+
			"select fewer series to search all of them.")
	}
	if len(e.Causes)+len(e.Movers) > 0 {
		notes = append(notes, "The intervals are certified. The choice and order of the selectors are statistical evidence.")
	}
	return notes
}
