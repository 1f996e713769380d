package promapi

import (
	"bufio"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/promql"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxListed bounds the lists of labels, values and series: as many as Grafana asks for.
const maxListed = 40_000

// listedSeries is a metric of a node, as the lists of the API show it.
type listedSeries struct {
	metric window.Metric
	name   string
	unit   string // empty unless name ends in it
	labels []window.Label
	node   string // empty unless the request needs nodes
}

// seriesWithin lists the metrics with values in a time range under their stored names, and
// under their names with the unit. As in expressions, a stored name hides one with a unit.
func seriesWithin(infos []storage.MetricInfo, within func(window.Span) bool) iter.Seq[listedSeries] {
	return func(yield func(listedSeries) bool) {
		stored := make(map[string]bool)
		for _, m := range infos {
			stored[m.Metric.Name()] = true
		}
		for _, m := range infos {
			if !within(m.Span) {
				continue
			}
			s := listedSeries{metric: m.Metric, name: m.Metric.Name(), labels: promql.ShownLabels(m.Metric)}
			if !yield(s) {
				return
			}
			if s.name = promql.NameWithUnit(m.Metric); s.name == "" || stored[s.name] {
				continue
			}
			if s.unit = promql.UnitName(m.Metric); !yield(s) {
				return
			}
		}
	}
}

// resourceLabelNames returns the stored names of the resource labels for each metric name.
func resourceLabelNames(infos []storage.MetricInfo) map[string][]string {
	names := make(map[string][]string)
	for _, m := range infos {
		for _, l := range m.Metric.Labels() {
			if name := m.Metric.Name(); l.IsResource() && !slices.Contains(names[name], l.Name) {
				names[name] = append(names[name], l.Name)
			}
		}
	}
	return names
}

// withoutVariants returns a selector for m that excludes the metrics with further resource
// labels, by requiring those to be empty. It returns m if that exceeds a limit.
func withoutVariants(m window.Metric, resourceNames []string) window.Metric {
	labels := m.Labels()
	for _, name := range resourceNames {
		if !slices.ContainsFunc(labels, func(l window.Label) bool { return l.Name == name }) {
			labels = append(labels, window.Label{Name: name})
		}
	}
	exact, err := window.NewMetric(m.Name(), labels...)
	if err != nil || exact.WithoutResource() != m.WithoutResource() { // NewMetric may shorten values
		return m
	}
	return exact
}

// forEachSeries calls fn for the series that the request selects, until fn returns false: once for
// each metric, or for each of its nodes.
func (p *request) forEachSeries(byNode bool, fn func(listedSeries) bool) error {
	var selectors []promql.Selector
	for _, text := range p.form["match[]"] {
		sel, err := promql.ParseSelector(text)
		if err != nil {
			return err
		}
		selectors = append(selectors, sel)
	}
	if len(selectors) == 0 {
		selectors = []promql.Selector{{}}
	}
	from, err := p.timeParam("start", window.MinTime*1000)
	if err != nil {
		return err
	}
	to, err := p.timeParam("end", window.MaxTime*1000)
	if err != nil {
		return err
	}
	within := func(s window.Span) bool { return s.From*1000 <= to && s.To*1000 > from }
	infos, _, err := p.reader.Metrics(p.ctx, query.Stale, nil)
	if err != nil {
		return err
	}
	resourceNames := sync.OnceValue(func() map[string][]string { return resourceLabelNames(infos) })
	for m := range seriesWithin(infos, within) {
		shown := make(map[string]bool)
		var nodes []storage.NodeInfo
		for _, sel := range selectors {
			name, ofNode, ok := sel.Match(m.name, m.labels)
			if !ok {
				continue
			}
			series := m
			series.name = name
			if !byNode && ofNode == nil {
				if !fn(series) {
					return nil
				}
				continue
			}
			if nodes == nil {
				exact := withoutVariants(m.metric, resourceNames()[m.metric.Name()])
				if nodes, _, err = p.reader.Nodes(p.ctx, query.Stale, exact); err != nil && !errors.Is(err, window.ErrUnknownMetric) {
					return err
				}
			}
			for _, n := range nodes {
				if !within(n.Span) || ofNode != nil && !ofNode(n.Node) || shown[name+"\x00"+n.Node] {
					continue
				}
				shown[name+"\x00"+n.Node] = true
				if series.node = n.Node; !fn(series) {
					return nil
				}
			}
		}
	}
	return nil
}

// limit returns the maximum length of the list.
func (p *request) limit() int {
	if n, err := strconv.Atoi(p.form.Get("limit")); err == nil && n > 0 {
		return min(n, maxListed)
	}
	return maxListed
}

// distinct responds with the sorted set of strings that add collects.
func (p *request) distinct(byNode bool, add func(listedSeries, map[string]bool)) (response, error) {
	found := make(map[string]bool)
	limit := p.limit()
	if err := p.forEachSeries(byNode, func(s listedSeries) bool {
		add(s, found)
		return len(found) <= limit
	}); err != nil {
		return response{}, err
	}
	list := slices.Sorted(maps.Keys(found))
	if list == nil {
		list = []string{}
	}
	return listResponse(list, limit), nil
}

// listResponse responds with the first limit items, and warns if there are more.
func listResponse[T any](list []T, limit int) response {
	var res response
	if len(list) > limit {
		list = list[:limit]
		res.warnings = []string{"there are more than " + strconv.Itoa(limit) + ", which are not listed: narrow the selector"}
	}
	res.write = func(w *bufio.Writer) { _, _ = w.WriteString(jsonText(list)) } // fails only if the client has disconnected
	return res
}

func (p *request) labelNames() (response, error) {
	return p.distinct(false, func(s listedSeries, found map[string]bool) {
		found[promql.NameLabel], found[promql.NodeLabel] = true, true
		for _, l := range s.labels {
			found[l.Name] = true
		}
	})
}

func (p *request) labelValues() (response, error) {
	if p.label == promql.LeLabel && len(p.form["match[]"]) > 0 {
		return p.bucketBounds()
	}
	return p.distinct(promql.IsNode(p.label, nil), func(s listedSeries, found map[string]bool) {
		switch {
		case p.label == promql.NameLabel:
			found[s.name] = true
			return
		case promql.IsNode(p.label, s.labels):
			found[s.node] = true
			return
		}
		for _, l := range s.labels {
			if l.Name == p.label {
				found[l.Value] = true
			}
		}
	})
}

// bucketBounds lists the values of the label le in the requested range, by default
// the last hour. Dashboards offer them in variables.
func (p *request) bucketBounds() (response, error) {
	now := p.reader.Now().UnixMilli()
	to, err := p.timeParam("end", now)
	if err != nil {
		return response{}, err
	}
	to = min(to, now) // Grafana rounds the end up by a minute
	from, err := p.timeParam("start", to-time.Hour.Milliseconds())
	if err != nil {
		return response{}, err
	}
	list := []string{}
	for _, text := range p.form["match[]"] {
		sel, err := promql.ParseSelector(text)
		if err != nil {
			return response{}, err
		}
		if !sel.OfBuckets() {
			continue
		}
		r, err := p.eval(fmt.Sprintf("sum by (le) (increase(%s[%ds]))", text, max(1, (to-from)/1000)), promql.Instants{From: to, To: to})
		if err != nil {
			return response{}, err
		}
		for _, s := range r.Series {
			for _, l := range s.Labels {
				list = append(list, l.Value)
			}
		}
	}
	slices.Sort(list)
	return listResponse(slices.Compact(list), p.limit()), nil
}

func (p *request) series() (response, error) {
	if len(p.form["match[]"]) == 0 {
		return response{}, &promql.Error{Message: "match[]: there is no selector"}
	}
	list := []map[string]string{}
	limit := p.limit()
	err := p.forEachSeries(true, func(s listedSeries) bool {
		labels := map[string]string{promql.NameLabel: s.name, promql.NodeLabel: s.node}
		for _, l := range s.labels {
			labels[l.Name] = l.Value
		}
		list = append(list, labels)
		return len(list) <= limit
	})
	return listResponse(list, limit), err
}

func (p *request) metadata() (response, error) {
	type kind struct {
		Type string `json:"type"`
		Help string `json:"help"`
		Unit string `json:"unit"`
	}
	list := make(map[string][]kind)
	limit, only := p.limit(), p.form.Get("metric")
	err := p.forEachSeries(false, func(s listedSeries) bool {
		if only == "" || s.name == only {
			list[s.name] = []kind{{Type: "histogram", Unit: s.unit}}
		}
		return len(list) < limit
	})
	return response{write: func(w *bufio.Writer) { _, _ = w.WriteString(jsonText(list)) }}, err // fails only if the client has disconnected
}
