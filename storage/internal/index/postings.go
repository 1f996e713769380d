package index

import "strings"

// Postings is the inverted index of one label. It numbers the label's values from 0, and lists for
// each the positions of the metrics that have it. All lists are append-only, so a returned slice
// stays valid. The zero value is empty, and so is a nil *Postings for Values and All.
type Postings struct {
	values        []string
	numberByValue map[string]int
	positions     [][]uint32 // indexed by value number
	metricCount   int
}

// Add records the label value of a metric. Positions must be added in ascending order.
func (x *Postings) Add(value string, position uint32) {
	if x.numberByValue == nil {
		x.numberByValue = make(map[string]int)
	}
	n, ok := x.numberByValue[value]
	if !ok {
		n = len(x.values)
		value = strings.Clone(value) // a substring would keep the name of an archived metric in memory
		x.numberByValue[value] = n
		x.values, x.positions = append(x.values, value), append(x.positions, nil)
	}
	x.positions[n] = append(x.positions[n], position)
	x.metricCount++
}

// MetricCount returns the number of metrics that have the label.
func (x *Postings) MetricCount() int { return x.metricCount }

// Values returns the distinct values, indexed by number.
func (x *Postings) Values() []string {
	if x == nil {
		return nil
	}
	return x.values
}

// Find returns the number of a value, and whether it has one.
func (x *Postings) Find(value string) (number int, ok bool) {
	number, ok = x.numberByValue[value]
	return number, ok
}

// Positions returns the metrics that have the value with the given number.
func (x *Postings) Positions(number int) []uint32 { return x.positions[number] }

// All yields each value with the metrics that have it.
func (x *Postings) All(yield func(value string, positions []uint32) bool) {
	for n, value := range x.Values() {
		if !yield(value, x.positions[n]) {
			return
		}
	}
}

// Restrict returns the index of a subset of the metrics, in which they have their numbers in the subset.
// It returns nil if none of them has the label. x is not modified.
func (x *Postings) Restrict(subset Subset) *Postings {
	restricted := &Postings{numberByValue: make(map[string]int)}
	for value, positions := range x.All {
		for _, numbers := range subset.Restrict([][]uint32{positions}) {
			restricted.numberByValue[value] = len(restricted.values)
			restricted.values = append(restricted.values, value)
			restricted.positions = append(restricted.positions, numbers)
			restricted.metricCount += len(numbers)
		}
	}

	if restricted.metricCount == 0 {
		return nil
	}
	return restricted
}
