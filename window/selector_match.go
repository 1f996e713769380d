package window

// MaxLabelSetExamples limits LabelSetCount.Examples.
const MaxLabelSetExamples = 5

// LabelSetMatch tells which part of a metric name a selector matches, on any node and at any time.
type LabelSetMatch struct {
	// Visible counts the label sets with values that queries show, and Quarantined those with quarantined
	// values. A label set may be in both. Quarantined is nil if it is unknown.
	Visible     LabelSetCount
	Quarantined *LabelSetCount
	// Labels holds the sorted label names of all counted label sets, whether they match or not. Resource labels
	// have their prefix.
	Labels []string
}

// LabelSetCount counts label sets of one metric name.
type LabelSetCount struct {
	Matched, Total int
	Examples       []Metric // the first matches in alphabetical order
}
