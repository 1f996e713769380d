package storage

import (
	"cmp"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// A graph by job with a filter on the status names two labels, so no set by label can serve it. The totals
// across targets can, but they keep every route apart. The coarse totals merge the routes too: they omit the
// label with the most values on a node. They need ClusterFormat9.

// serviceLabels are the usual names for the service of a target.
var serviceLabels = []string{"job", "service", "service_name"}

// planCoarseTotals switches the coarse totals on or off, or replaces them. A name has two such sets only while
// one is being built to replace the other.
func (p *totalsPlanner) planCoarseTotals() {
	var active []*totalSet
	for _, g := range p.family.totalSets {
		switch {
		case g.isSwitchedOff() || !g.isCoarse():
		case p.areCoarseTotalsWorthwhile(g.totalSetKey, true):
			active = append(active, g)
		default:
			p.switchTotals(g.totalSetKey, false)
		}
	}

	key, widest, ok := p.chooseCoarseTotals()
	if len(active) < 2 {
		if ok && (len(active) == 0 || p.replacesCoarseTotals(key, widest, active[0])) {
			p.switchTotals(key, true)
		}
		return
	}

	// The old set serves until its successor is built. That is the later set, unless a former one has returned.
	old, successor := active[0], active[1]
	if old.totalSetKey == key {
		old, successor = successor, old
	}
	if p.records.isBuilt(successor) {
		p.switchTotals(old.totalSetKey, false)
	}
}

// areCoarseTotalsWorthwhile reports whether a set saves enough rows, and is small enough.
func (p *totalsPlanner) areCoarseTotalsWorthwhile(key totalSetKey, exists bool) bool {
	// Without the set, its queries read the totals across targets if they can, or else the label sets.
	without := len(p.sample.Classes)
	if g := p.findActiveSet(func(g *totalSet) bool { return g.acrossTargets }); g != nil && p.separatesAll(g, key.labelNames()) {
		without = p.countRows(g.totalSetKey)
	}

	with := p.countRows(key)
	return p.coarse.isMet(without, with, exists) && p.coarseSize.isMet(len(p.sample.Classes), with, exists)
}

// chooseCoarseTotals returns the best set for the sample, and the widest label, which it omits. It returns false
// if that set should not be created.
func (p *totalsPlanner) chooseCoarseTotals() (key totalSetKey, widest string, ok bool) {
	if len(p.listsByLabel) > window.MaxLabels {
		return key, "", false
	}
	withinNode, ofTarget := p.classifyLabels()
	if len(withinNode) == 0 {
		return key, "", false
	}

	kept, widest := p.omitWidestLabel(withinNode)
	kept = append(kept, p.chooseTargetLabels(ofTarget, withinNode)...)
	slices.Sort(kept)
	key.label = strings.Join(kept, " ")

	// If one label determines the others, a set by that label does the same.
	count := p.countRows(key)
	if !key.isCoarse() || slices.ContainsFunc(kept, func(label string) bool { return p.countValues(label) == count }) {
		return key, widest, false
	}
	return key, widest, len(key.label) <= window.MaxMetricBytes && p.areCoarseTotalsWorthwhile(key, false)
}

// chooseTargetLabels returns those labels of the target that coarse totals keep: the service, and any label that
// divides a service into groups of several replicas, such as its cluster.
//
// A label that the others determine is left out. The totals can still serve it if it is constant, as a namespace
// is. If it changes with each roll-out, as a version does, it would add totals every time.
func (p *totalsPlanner) chooseTargetLabels(ofTarget, withinNode []string) (kept []string) {
	for _, label := range serviceLabels {
		if slices.Contains(ofTarget, label) {
			kept = append(kept, label)
		}
	}

	targets := p.split(p.sample, kept...)
	for _, label := range p.rankTargetLabels(ofTarget, p.split(p.sample, withinNode...)) {
		finer := p.split(targets, label)
		if finer.Count == targets.Count {
			continue
		}

		replicas := float64(p.seriesCount) / float64(p.split(finer, withinNode...).Count)
		if replicas >= p.acrossTargets.createRatio {
			targets = finer
			kept = append(kept, label)
		}
	}
	return kept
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
	before, after := current.labelNames(), key.labelNames()
	if slices.Contains(before, widest) { // as after a start at which few routes had been requested
		return 3*p.countRows(key) <= 2*p.countRows(current.totalSetKey)
	}

	losesLabel := slices.ContainsFunc(before, func(label string) bool {
		return p.listsByLabel[label] != nil && !slices.Contains(after, label)
	})
	return !losesLabel && !p.separatesAll(current, after)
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
