package promapi

import (
	"bufio"
	"cmp"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/server/promql"
	"github.com/distributed-median-tracker/dmt/storage"
)

// labelSet holds the labels of a series, including __name__.
type labelSet map[string]string

// listSeries serves /api/v1/series, which lists the series of both dmt and the upstream Prometheus.
// If both have a metric name, it omits dmt's series of that name. They would duplicate the
// upstream's series, apart from the labels for the node.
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
	own, err := p.firstSeries(slices.DeleteFunc(names, func(n matchedMetricName) bool { return upstreamNames[n.promQLName] }), p.listLimit()+1)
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
	return func(w *bufio.Writer) { p.writeSeries(w, own, others[:n-len(own)]) }, nil
}

// syntheticUpSeries makes up series of the metric "up", which dmt does not store but dashboards
// query. It returns one series for each job and instance that a selector for "up" matches.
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
		for _, job := range lists.SortedSet(append(jobs, "")) {
			ofJob := withConditions(s.storageFilter, match.In(jobLabel, job))
			instances, err := p.listLabelValues(ofJob, promql.InterpretationsOf(promql.InstanceLabel, p.senderNodeLabel))
			if err != nil || len(list) > p.listLimit() {
				return list, err
			}
			for _, instance := range lists.SortedSet(instances) {
				target := labelSet{promql.NameLabel: upMetricName, promql.InstanceLabel: instance}
				target[cmp.Or(p.senderNodeLabel, promql.InstanceLabel)] = instance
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

// namedSeries is a stored series together with the metric name under which the API lists it, such
// as x or x_seconds_bucket.
type namedSeries struct {
	storage.Series
	name *matchedMetricName
}

// compareSeries orders series by metric, unit suffix, selector and node, in that order. A name
// without a unit suffix sorts first.
func compareSeries(a, b namedSeries) int {
	return cmp.Or(strings.Compare(string(a.Metric), string(b.Metric)), strings.Compare(a.name.unit, b.name.unit),
		a.name.selectorIndex-b.name.selectorIndex, strings.Compare(a.Node, b.Node))
}

// firstSeries returns the first n series of the given metrics, sorted by compareSeries and without
// duplicates.
func (p *apiRequest) firstSeries(names []matchedMetricName, n int) ([]namedSeries, error) {
	type key struct {
		storage.Series
		promQLName string
	}
	var list []namedSeries
	for _, group := range filtersForNames(names) {
		found, err := p.reader.FirstSeries(p.ctx, group.storageFilter, n)
		if err != nil {
			return nil, err
		}
		merge := len(list) > 0
		for _, s := range found {
			list = append(list, namedSeries{s, group.matchByStoredName[s.Metric.Name()]})
		}
		if merge {
			slices.SortFunc(list, compareSeries)
			listed := make(map[key]bool, len(list))
			list = slices.DeleteFunc(list, func(s namedSeries) bool {
				k := key{s.Series, s.name.promQLName}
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
func (p *apiRequest) writeSeries(to *bufio.Writer, own []namedSeries, others []labelSet) {
	// All series of a metric have the same JSON except for the node ID. The JSON is therefore built
	// once, with a NUL byte as a placeholder for the ID. The marker matches that placeholder. It
	// cannot match inside a label value, where JSON escapes quotes.
	const marker = `":"\u0000"`
	w := resultWriter{Writer: to}
	w.writeText("[")
	comma := ""
	// jsonParts is the JSON of the current metric's labels, split at the placeholders for the node
	// ID.
	var jsonParts []string
	for i, s := range own {
		if i == 0 || s.Metric != own[i-1].Metric || s.name != own[i-1].name {
			labels, nodeNames := promql.SeriesLabels(s.Metric, p.senderNodeLabel)
			for _, name := range nodeNames {
				labels[name] = "\x00"
			}
			labels[promql.NameLabel] = s.name.promQLName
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
