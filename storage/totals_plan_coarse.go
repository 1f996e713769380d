package storage

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// A graph by job with a filter on the status names two labels, so no set by label can serve it. The totals
// across targets can, but they keep every route apart. The coarse totals have the same labels, except the
// one with the most values on a node. They need ClusterFormat9.

// serviceLabels are the usual names for the service of a target.
var serviceLabels = []string{"job", "service", "service_name"}

// planCoarseTotals switches the coarse totals on or off, or replaces them.
func (p *totalsPlanner) planCoarseTotals() {
	fineLabels, fineRows := p.findFineLabels()
	savesEnough := func(key totalSetKey, exists bool) bool {
		count := p.countRows(key)
		return p.coarse.isMet(fineRows, count, exists) && p.coarseSize.isMet(len(p.sample.Classes), count, exists)
	}

	current := p.findActiveSet((*totalSet).isCoarse)
	if current != nil && !savesEnough(current.totalSetKey, true) {
		p.switchTotals(current.totalSetKey, false)
		current = nil
	}
	if len(fineLabels) == 0 || len(fineLabels) > window.MaxLabels {
		return
	}

	kept, widest := p.omitWidestLabel(fineLabels)
	key := totalSetKey{label: strings.Join(kept, " ")}
	if !key.isCoarse() || !savesEnough(key, false) || len(key.label) > window.MaxMetricBytes {
		return
	}

	// If one label determines the others, a set by that label does the same.
	count := p.countRows(key)
	if slices.ContainsFunc(kept, func(label string) bool { return p.countValues(label) == count }) {
		return
	}

	if current != nil && !p.replacesCoarseTotals(key, widest, current) {
		return
	}
	if p.switchTotals(key, true) && current != nil {
		p.switchTotals(current.totalSetKey, false)
	}
}

// findFineLabels returns the sorted labels from which those of the coarse totals are chosen. It also returns the
// rows that a query of them reads without coarse totals.
func (p *totalsPlanner) findFineLabels() (labels []string, rowCount int) {
	g := p.findActiveSet(func(g *totalSet) bool { return g.acrossTargets })
	if g == nil {
		return slices.Sorted(maps.Keys(p.listsByLabel)), len(p.sample.Classes)
	}

	// Without a pod label, or with few replicas, the totals across targets merge services that have the same routes.
	labels, rowCount = p.liveLabelsOf(g), p.countRows(g.totalSetKey)
	for _, label := range serviceLabels {
		if p.listsByLabel[label] != nil && !p.separates(g, label) {
			labels = append(labels, label)
			rowCount = len(p.sample.Classes)
		}
	}

	slices.Sort(labels)
	return labels, rowCount
}

// omitWidestLabel finds the label that has the most values on a node. It returns the other labels, without
// those that nearly determine it, as the name of a handler does its route.
func (p *totalsPlanner) omitWidestLabel(labels []string) (kept []string, widest string) {
	nodes := p.splitByNode()
	widths := make(map[string]int)
	for _, label := range labels {
		widths[label] = p.split(nodes, label).Count
	}
	widest = slices.MaxFunc(labels, func(a, b string) int { return cmp.Compare(widths[a], widths[b]) })

	byWidest := p.split(nodes, widest)
	for _, label := range labels {
		if 2*p.split(byWidest, label).Count >= 3*widths[label] {
			kept = append(kept, label)
		}
	}
	return kept, widest
}

// replacesCoarseTotals reports whether a set without the widest label is clearly better than the current one.
// Two similar choices must not alternate, because each is built for all history.
func (p *totalsPlanner) replacesCoarseTotals(key totalSetKey, widest string, current *totalSet) bool {
	before, after := p.liveLabelsOf(current), key.labelNames()
	if slices.Contains(before, widest) { // as after a start at which few routes had been requested
		return 3*p.countRows(key) <= 2*p.countRows(current.totalSetKey)
	}

	losesLabel := slices.ContainsFunc(before, func(label string) bool { return !slices.Contains(after, label) })
	gainsLabel := slices.ContainsFunc(after, func(label string) bool { return !p.separates(current, label) })
	return gainsLabel && !losesLabel
}

// liveLabelsOf returns the labels of a set that the sample has.
func (p *totalsPlanner) liveLabelsOf(g *totalSet) []string {
	return slices.DeleteFunc(g.labelNames(), func(label string) bool { return p.listsByLabel[label] == nil })
}

// isServedByCoarseTotals reports whether the coarse totals make a set by a label unnecessary. An existing
// set is necessary until they are built.
func (p *totalsPlanner) isServedByCoarseTotals(label string, exists bool) bool {
	g := p.findActiveSet((*totalSet).isCoarse)
	if g == nil || !slices.Contains(g.labelNames(), label) {
		return false
	}
	if exists && !p.records.isBuilt(g) {
		return false
	}
	return !p.besideCoarse.isMet(p.countRows(g.totalSetKey), p.countValues(label), exists)
}
