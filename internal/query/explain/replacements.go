package explain

import "math"

// This file decides which new series the movers compare with predecessors, and how much to trust that comparison.

const (
	// minNewValues is the number of values that a new node or label value needs to count as a replacement. The base could
	// lack one with fewer by chance. A higher number would miss a canary.
	minNewValues = 30

	// minSwapShare is the share of each window's values that a label must swap to show that it names instances. A lower
	// one is reached by rare routes that come and go, and a higher one would miss one replaced pod of a few.
	minSwapShare = 0.1
)

// measureSpreads returns, for each stratum, the variance among the levels of its series in the base.
func (t *table) measureSpreads() map[int32]float64 {
	type moments struct{ count, sum, squares float64 }
	byStratum := make(map[int32]moments)
	for _, s := range t.series {
		if in := &s.in[base]; in.count > 0 {
			m := byStratum[s.stratum]
			m.count++
			m.sum += in.geometric.level
			m.squares += in.geometric.level * in.geometric.level
			byStratum[s.stratum] = m
		}
	}

	spreads := make(map[int32]float64, len(byStratum))
	for stratum, m := range byStratum {
		mean := m.sum / m.count
		spreads[stratum] = max(0, m.squares/m.count-mean*mean)
	}
	return spreads
}

// namesInstances reports whether a column has new values that replace others, as a version or a pod does. It is stricter
// than isReplaced, which also holds for rare routes that come and go. Those must not be compared with each other.
func (t *table) namesInstances(column int) bool {
	if !t.isReplaced(column) {
		return false
	}

	var added, ended float64
	for _, v := range t.trafficByValue(column) {
		if v.all[base] == 0 {
			added += v.all[current]
		}
		if v.all[current] == 0 {
			ended += v.all[base]
		}
	}
	return min(added, ended) >= minSwapShare || t.describesNodes(column)
}

// describesNodes reports whether most values of the base come from nodes that have only one value in a column. A node
// that is upgraded in place has two in one window, so either window suffices.
func (t *table) describesNodes(column int) bool {
	type nodeValues struct {
		count      float64
		last       int32
		hasSeveral bool
	}
	nodes := make([][2]nodeValues, len(t.columns[nodeColumn].values))
	for _, s := range t.series {
		for w := range s.in {
			if s.in[w].count == 0 {
				continue
			}

			n := &nodes[s.values[nodeColumn]][w]
			if n.count > 0 && n.last != s.values[column] {
				n.hasSeveral = true
			}
			n.last = s.values[column]
			n.count += s.in[w].count
		}
	}

	uniform := 0.0
	for _, n := range nodes {
		if !n[base].hasSeveral || n[current].count > 0 && !n[current].hasSeveral {
			uniform += n[base].count
		}
	}
	return uniform > t.counts[base]/2
}

// findReplacements returns the conditions that only the current window meets, unless the base could lack them by chance.
func (t *table) findReplacements() map[condition]bool {
	replacements := make(map[condition]bool)
	for column := range t.columns {
		for value, v := range t.trafficByValue(column) {
			if v.all[base] == 0 && math.Round(v.all[current]*t.counts[current]) >= minNewValues {
				replacements[condition{column, int32(value)}] = true
			}
		}
	}
	return replacements
}

func (s *series) meetsAny(conditions map[condition]bool) bool {
	for column, value := range s.values {
		if conditions[condition{column, value}] {
			return true
		}
	}
	return false
}
