package promapi

import (
	"bufio"
	"cmp"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/promql"
	"github.com/distributed-median-tracker/dmt/storage"
)

// labelSet holds the labels of a series, including __name__.
type labelSet map[string]string

// listSeries serves the series endpoint. If both dmt and the upstream have a metric name, only the
// upstream's series of that name are listed. dmt's series would be duplicates that differ only in
// the extra labels for the node.
func (p *apiRequest) listSeries() (dataWriter, error) {
	if len(p.form["match[]"]) == 0 {
		return nil, badRequestErrorf("match[]: at least one selector is required")
	}
	branches, err := p.selectorsWithFilters()
	if err != nil {
		return nil, err
	}
	names, err := p.metricNamesMatchedByAny(branches, "")
	if err != nil {
		return nil, err
	}
	var others []labelSet
	if err := p.fetchUpstreamList("series", len(names) > 0, &others, listParameters...); err != nil {
		return nil, err
	}
	upstreamNames := make(map[string]bool)
	for _, s := range others {
		upstreamNames[s[promql.NameLabel]] = true
	}
	own, err := p.firstNMatchingSeries(slices.DeleteFunc(names, func(n matchedMetricName) bool { return upstreamNames[n.shownName] }), p.listLimit()+1)
	if err != nil {
		return nil, err
	}
	targets, err := p.syntheticUpSeries(branches)
	if err != nil {
		return nil, err
	}
	others = append(others, targets...)
	n := p.applyListLimit(len(own) + len(others))
	own = own[:min(n, len(own))]
	return func(w *bufio.Writer) { writeSeries(w, own, others[:n-len(own)]) }, nil
}

// syntheticUpSeries returns one "up" series for each job and instance that the selectors for "up"
// match.
func (p *apiRequest) syntheticUpSeries(branches []*selectorWithFilter) ([]labelSet, error) {
	const jobLabel = "job"
	var list []labelSet
	listed := make(map[[2]string]bool)
	for _, s := range branches {
		if !s.isUpSelector {
			continue
		}
		jobs, err := p.reader.LabelValues(p.ctx, s.storageFilter, jobLabel)
		if err != nil {
			return nil, err
		}
		for _, job := range sortedSet(append(jobs, "")) {
			instances, err := p.listLabelValues(withConditions(s.storageFilter, promql.LabelIs(jobLabel, job)), promql.InterpretationsOf(promql.InstanceLabel))
			if err != nil || len(list) > p.listLimit() {
				return list, err
			}
			for _, instance := range sortedSet(instances) {
				target := labelSet{promql.NameLabel: upMetricName, promql.InstanceLabel: instance}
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

// seriesWithShownName is a stored series together with the metric name under which the API lists
// it, such as x or x_seconds_bucket.
type seriesWithShownName struct {
	storage.Series
	name *matchedMetricName
}

// compareSeries orders series by metric, then by unit suffix, selector and node. If a series is
// listed both with and without a unit suffix, the name without the suffix comes first.
func compareSeries(a, b seriesWithShownName) int {
	return cmp.Or(strings.Compare(string(a.Metric), string(b.Metric)), strings.Compare(a.name.unit, b.name.unit),
		a.name.selectorIndex-b.name.selectorIndex, strings.Compare(a.Node, b.Node))
}

// firstNMatchingSeries returns at most n distinct series whose metric name is in names, in the
// order of compareSeries.
func (p *apiRequest) firstNMatchingSeries(names []matchedMetricName, n int) ([]seriesWithShownName, error) {
	type key struct {
		storage.Series
		shownName string
	}
	var list []seriesWithShownName
	for _, group := range buildMetricNameFilters(names) {
		found, err := p.reader.FirstSeries(p.ctx, group.storageFilter, n)
		if err != nil {
			return nil, err
		}
		merge := len(list) > 0
		for _, s := range found {
			list = append(list, seriesWithShownName{s, group.matchByStoredName[s.Metric.Name()]})
		}
		if merge {
			slices.SortFunc(list, compareSeries)
			listed := make(map[key]bool, len(list))
			list = slices.DeleteFunc(list, func(s seriesWithShownName) bool {
				k := key{s.Series, s.name.shownName}
				again := listed[k]
				listed[k] = true
				return again
			})
			list = list[:min(n, len(list))]
		}
	}
	return list, nil
}

// writeSeries writes a JSON array with one object per series. Each object has the series' labels,
// sorted by name.
func writeSeries(to *bufio.Writer, own []seriesWithShownName, others []labelSet) {
	// The JSON of a metric's labels is built once, with a NUL byte in place of the node ID. This
	// marker finds those places. It cannot occur inside a label value, because JSON escapes quotes
	// there.
	const marker = `":"\u0000"`
	w := resultWriter{Writer: to}
	w.writeText("[")
	comma := ""
	// jsonParts holds the JSON of the current metric's labels, split wherever the node ID must be
	// inserted.
	var jsonParts []string
	for i, s := range own {
		if i == 0 || s.Metric != own[i-1].Metric || s.name != own[i-1].name {
			labels, nodeNames := promql.SeriesLabels(s.Metric)
			for _, name := range nodeNames {
				labels[name] = "\x00"
			}
			labels[promql.NameLabel] = s.name.shownName
			jsonParts = strings.Split(jsonText(labels), marker)
		}
		w.writeText(comma + strings.Join(jsonParts, `":`+jsonText(s.Node)))
		comma = ","
	}
	for _, labels := range others {
		w.writeText(comma + jsonText(labels))
		comma = ","
	}
	w.writeText("]")
}
