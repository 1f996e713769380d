package promapi

import (
	"bufio"
	"cmp"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/promql"
	"github.com/distributed-median-tracker/dmt/storage"
)

// labelSet is the labels of a series, with its name.
type labelSet map[string]string

// series lists series. Those of a name that the upstream has too are taken from there: their
// labels would differ only in the further names of the node.
func (p *request) series() (data, error) {
	if len(p.form["match[]"]) == 0 {
		return nil, invalid("match[]: there is no selector")
	}
	selections, err := p.selections()
	if err != nil {
		return nil, err
	}
	names, err := p.selectedNames(selections, "")
	if err != nil {
		return nil, err
	}
	var others []labelSet
	if err := p.upstreamList("series", len(names) > 0, &others, listParameters...); err != nil {
		return nil, err
	}
	theirs := make(map[string]bool)
	for _, s := range others {
		theirs[s[promql.NameLabel]] = true
	}
	own, err := p.firstSeries(slices.DeleteFunc(names, func(n selectedName) bool { return theirs[n.shown] }), p.listLimit()+1)
	if err != nil {
		return nil, err
	}
	targets, err := p.targets(selections)
	if err != nil {
		return nil, err
	}
	others = append(others, targets...)
	n := p.truncate(len(own) + len(others))
	own = own[:min(n, len(own))]
	return func(w *bufio.Writer) { writeSeries(w, own, others[:n-len(own)]) }, nil
}

// targets returns a series of up for each job and instance that the selections of up select.
func (p *request) targets(selections []*selection) ([]labelSet, error) {
	const jobLabel = "job"
	var list []labelSet
	listed := make(map[[2]string]bool)
	for _, s := range selections {
		if !s.ofTargets {
			continue
		}
		jobs, err := p.reader.LabelValues(p.ctx, s.filter, jobLabel)
		if err != nil {
			return nil, err
		}
		for _, job := range sortedSet(append(jobs, "")) {
			instances, err := p.valuesOf(narrow(s.filter, promql.LabelIs(jobLabel, job)), promql.MeaningsOf(promql.InstanceLabel))
			if err != nil || len(list) > p.listLimit() {
				return list, err
			}
			for _, instance := range sortedSet(instances) {
				target := labelSet{promql.NameLabel: upName, promql.InstanceLabel: instance}
				if job != "" {
					target[jobLabel] = job
				}
				if key := [2]string{job, instance}; !listed[key] {
					listed[key], list = true, append(list, target)
				}
			}
		}
	}
	return list, nil
}

// listedSeries is a stored series under one of its names.
type listedSeries struct {
	storage.Series
	name *selectedName
}

// compareSeries orders by metric, then the stored name before the one with a unit, then by
// selector and node.
func compareSeries(a, b listedSeries) int {
	return cmp.Or(strings.Compare(string(a.Metric), string(b.Metric)), strings.Compare(a.name.unit, b.name.unit),
		a.name.selector-b.name.selector, strings.Compare(a.Node, b.Node))
}

// firstSeries returns the first n series of the names, without duplicates.
func (p *request) firstSeries(names []selectedName, n int) ([]listedSeries, error) {
	type key struct {
		storage.Series
		shown string
	}
	var list []listedSeries
	for _, group := range groupNames(names) {
		found, err := p.reader.FirstSeries(p.ctx, group.filter, n)
		if err != nil {
			return nil, err
		}
		merge := len(list) > 0
		for _, s := range found {
			list = append(list, listedSeries{s, group.names[s.Metric.Name()]})
		}
		if merge {
			slices.SortFunc(list, compareSeries)
			listed := make(map[key]bool, len(list))
			list = slices.DeleteFunc(list, func(s listedSeries) bool {
				k := key{s.Series, s.name.shown}
				again := listed[k]
				listed[k] = true
				return again
			})
			list = list[:min(n, len(list))]
		}
	}
	return list, nil
}

// writeSeries writes a list of objects with the labels of each series, sorted by name.
func writeSeries(to *bufio.Writer, own []listedSeries, others []labelSet) {
	// Quotes within a value are escaped, so only the label of a node looks like this.
	const marker = `":"\u0000"`
	w := resultWriter{Writer: to}
	w.text("[")
	comma := ""
	var around []string // the object of the current metric and name, cut at the values of the node
	for i, s := range own {
		if i == 0 || s.Metric != own[i-1].Metric || s.name != own[i-1].name {
			labels, nodeNames := promql.SeriesLabels(s.Metric)
			for _, name := range nodeNames {
				labels[name] = "\x00"
			}
			labels[promql.NameLabel] = s.name.shown
			around = strings.Split(jsonText(labels), marker)
		}
		w.text(comma + strings.Join(around, `":`+jsonText(s.Node)))
		comma = ","
	}
	for _, labels := range others {
		w.text(comma + jsonText(labels))
		comma = ","
	}
	w.text("]")
}
