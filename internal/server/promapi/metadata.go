package promapi

import (
	"bufio"
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/promql"
	"github.com/distributed-median-tracker/dmt/storage"
)

// maxListed bounds the lists of labels, values and series: as many as Grafana asks for.
const maxListed = 40_000

// limit returns the maximum length of the list.
func (p *request) limit() int {
	if n, err := strconv.Atoi(p.form.Get("limit")); err == nil && n > 0 {
		return min(n, maxListed)
	}
	return maxListed
}

// distinct responds with the sorted set of the strings that list returns for the request's
// filters.
func (p *request) distinct(list func(storage.Filter) ([]string, error)) (response, error) {
	filters, err := p.filters()
	if err != nil {
		return response{}, err
	}
	var all []string
	for _, f := range filters {
		found, err := list(f)
		if err != nil {
			return response{}, err
		}
		all = append(all, found...)
	}
	return p.setResponse(all), nil
}

// setResponse responds with the sorted set of some strings.
func (p *request) setResponse(list []string) response {
	if list == nil {
		list = []string{}
	}
	slices.Sort(list)
	return listResponse(slices.Compact(list), p.limit())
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
	return p.distinct(func(f storage.Filter) ([]string, error) {
		labels, err := p.reader.LabelNames(p.ctx, f)
		if err != nil {
			return nil, err
		}
		if len(labels) == 0 { // there may be metrics without labels
			if names, err := p.reader.Names(p.ctx, f); err != nil || len(names) == 0 {
				return nil, err
			}
		}
		for i, stored := range labels {
			labels[i] = promql.ShownLabel(stored)
		}
		return append(labels, promql.NameLabel, promql.NodeLabel), nil
	})
}

func (p *request) labelValues() (response, error) {
	switch {
	case p.label == promql.LeLabel && len(p.form["match[]"]) > 0:
		return p.bucketBounds()
	case p.label == promql.NameLabel:
		names, err := p.selectedNames("")
		list := make([]string, len(names))
		for i, n := range names {
			list[i] = n.shown
		}
		return p.setResponse(list), err
	case p.label == promql.NodeLabel:
		return p.distinct(func(f storage.Filter) ([]string, error) { return p.reader.NodeIDs(p.ctx, f) })
	case p.label == promql.InstanceLabel:
		return p.distinct(p.instances)
	}
	stored, ok := promql.StoredLabel(p.label)
	return p.distinct(func(f storage.Filter) ([]string, error) {
		if !ok {
			return nil, nil
		}
		return p.reader.LabelValues(p.ctx, f, stored)
	})
}

// instances lists the values of the label instance, and the nodes of the metrics without it.
func (p *request) instances(f storage.Filter) ([]string, error) {
	labelled := narrow(f, promql.WithInstance)
	if labelled.Node == nil { // like a node, a value is listed only if a single series is in the span
		labelled.Node = func(string) bool { return true }
	}
	values, err := p.reader.LabelValues(p.ctx, labelled, promql.InstanceLabel)
	if err != nil {
		return nil, err
	}
	ids, err := p.reader.NodeIDs(p.ctx, narrow(f, promql.WithoutInstance))
	return append(ids, values...), err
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
	var list []string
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
	return p.setResponse(list), nil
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

func (p *request) series() (response, error) {
	if len(p.form["match[]"]) == 0 {
		return response{}, &promql.Error{Message: "match[]: there is no selector"}
	}
	names, err := p.selectedNames("")
	if err != nil {
		return response{}, err
	}
	limit := p.limit()
	list, err := p.firstSeries(names, limit+1)
	res := listResponse(list, limit)
	res.write = func(w *bufio.Writer) { writeSeries(w, list[:min(limit, len(list))]) }
	return res, err
}

// writeSeries writes a list of objects with the labels of each series, sorted by name.
func writeSeries(to *bufio.Writer, list []listedSeries) {
	w := resultWriter{Writer: to}
	w.text("[")
	var before, after string // the node, in the object of the current metric and name
	for i, s := range list {
		if i > 0 {
			w.text(",")
		}
		if i == 0 || s.Metric != list[i-1].Metric || s.name != list[i-1].name {
			labels := map[string]string{promql.NameLabel: s.name.shown, promql.NodeLabel: ""}
			for _, l := range promql.ShownLabels(s.Metric) {
				labels[l.Name] = l.Value
			}
			// Quotes within a value are escaped, so only the label itself looks like this.
			before, after, _ = strings.Cut(jsonText(labels), `,"`+promql.NodeLabel+`":""`)
			before += `,"` + promql.NodeLabel + `":`
		}
		w.text(before)
		w.text(jsonText(s.Node))
		w.text(after)
	}
	w.text("]")
}

func (p *request) metadata() (response, error) {
	type kind struct {
		Type string `json:"type"`
		Help string `json:"help"`
		Unit string `json:"unit"`
	}
	names, err := p.selectedNames(p.form.Get("metric"))
	list, limit := make(map[string][]kind), p.limit()
	for _, n := range names {
		if list[n.shown] = []kind{{Type: "histogram", Unit: promql.UnitName(n.unit)}}; len(list) == limit {
			break
		}
	}
	return response{write: func(w *bufio.Writer) { _, _ = w.WriteString(jsonText(list)) }}, err // fails only if the client has disconnected
}
