package promapi

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/prometheus/common/model"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/promql"
	"github.com/distributed-median-tracker/dmt/storage"
)

// This file lists label names, label values and metadata. Each list is the union of dmt's and
// the upstream's.

// maxListed bounds the lists of labels, values and series: as many as Grafana asks for.
const maxListed = 40_000

func (p *request) listLimit() int {
	if p.limit > 0 {
		return min(p.limit, maxListed)
	}
	return maxListed
}

// truncate returns how many of n items are listed, and warns if there are more.
func (p *request) truncate(n int) int {
	if n > p.listLimit() {
		p.Warn("there are more than %d, which are not listed: narrow the selector", p.listLimit())
	}
	return min(n, p.listLimit())
}

func sortedSet(list []string) []string {
	slices.Sort(list)
	return slices.Compact(list)
}

// union responds with the sorted set of dmt's strings and those that the upstream lists at a path.
func (p *request) union(path string, own []string) (data, error) {
	var theirs []string
	err := p.upstreamList(path, len(own) > 0, &theirs, listParameters...)
	return p.set(append(own, theirs...)), err
}

func (p *request) set(list []string) data {
	list = sortedSet(append([]string{}, list...))
	return text(jsonText(list[:p.truncate(len(list))]))
}

// collect concatenates the strings that list returns for the request's filters.
func (p *request) collect(list func(*selection, storage.Filter) ([]string, error)) (all []string, _ error) {
	selections, err := p.selections()
	if err != nil {
		return nil, err
	}
	for _, s := range selections {
		filters, err := p.filtersOf(s)
		if err != nil {
			return nil, err
		}
		for _, f := range filters {
			found, err := list(s, f)
			if err != nil {
				return nil, err
			}
			all = append(all, found...)
		}
	}
	return all, nil
}

func (p *request) labelNames() (data, error) {
	own, err := p.collect(func(s *selection, f storage.Filter) ([]string, error) {
		stored, err := p.reader.LabelNames(p.ctx, f)
		if err != nil {
			return nil, err
		}
		if len(stored) == 0 { // there may be metrics without labels
			if names, err := p.reader.Names(p.ctx, f); err != nil || len(names) == 0 {
				return nil, err
			}
		}
		names := []string{promql.NameLabel, promql.InstanceLabel, promql.NodeLabel}
		for _, label := range stored {
			names = append(names, promql.ShownNames(label)...)
		}
		if s.OfBuckets() || s.Name() == "" && !s.ofTargets {
			names = append(names, promql.LeLabel)
		}
		return names, nil
	})
	if err != nil {
		return nil, err
	}
	return p.union("labels", own)
}

func (p *request) labelValues() (data, error) {
	path := "label/" + url.PathEscape(p.label) + "/values"
	label := model.UnescapeName(p.label, model.ValueEncodingEscaping)
	if stored, ok := intake.LabelName(label); ok && strings.ContainsFunc(label, func(r rune) bool { return r > unicode.MaxASCII }) {
		label = stored // a name that is not ASCII is stored escaped
	}
	var own []string
	var err error
	switch label {
	case promql.LeLabel:
		return p.bucketEdges(path)
	case promql.NameLabel:
		own, err = p.metricNames()
	default:
		own, err = p.collect(func(s *selection, f storage.Filter) ([]string, error) {
			meanings := promql.MeaningsOf(label)
			if label == promql.NodeLabel && (s.ofTargets || p.upstream != nil && s.AnyName()) {
				meanings = meanings[:1] // Prometheus' list of Kubernetes nodes must not get dmt's nodes
			}
			return p.valuesOf(f, meanings)
		})
	}
	if err != nil {
		return nil, err
	}
	return p.union(path, own)
}

// valuesOf lists the values of a label name with some meanings.
func (p *request) valuesOf(f storage.Filter, meanings []promql.Meaning) (all []string, _ error) {
	for _, meaning := range meanings {
		f := narrow(f, meaning.Where...)
		var values []string
		var err error
		if meaning.Stored == "" {
			values, err = p.reader.NodeIDs(p.ctx, f)
		} else {
			if meaning.Stored == promql.InstanceLabel && f.Node == nil { // like a node, it is listed only if a single series is in the span
				f.Node = func(string) bool { return true }
			}
			values, err = p.reader.LabelValues(p.ctx, f, meaning.Stored)
		}
		if err != nil {
			return nil, err
		}
		all = append(all, values...)
	}
	return all, nil
}

func (p *request) metricNames() ([]string, error) {
	selections, err := p.selections()
	if err != nil {
		return nil, err
	}
	names, err := p.selectedNames(selections, "")
	list := make([]string, len(names))
	for i, n := range names {
		list[i] = n.shown
	}
	return list, err
}

// bucketEdges lists the values of the label le, which dashboards offer in variables. Those of
// the upstream are preferred: dmt counts up to any edge, and the upstream only up to its own.
func (p *request) bucketEdges(path string) (data, error) {
	own, err := p.ownBucketEdges()
	if err != nil {
		return nil, err
	}
	var theirs []string
	if err = p.upstreamList(path, len(own) > 0, &theirs, listParameters...); len(theirs) > 0 {
		own = theirs
	}
	return p.set(own), err
}

// ownBucketEdges returns the edges of a heat map of the requested range, by default the last hour.
func (p *request) ownBucketEdges() (list []string, _ error) {
	now := p.reader.Now().UnixMilli()
	to, err := p.timeParameter("end", now)
	if err != nil {
		return nil, err
	}
	to = min(to, now) // Grafana rounds the end up by a minute
	from, err := p.timeParameter("start", to-time.Hour.Milliseconds())
	if err != nil {
		return nil, err
	}
	const maxSeconds = 200 * 365 * 86400 // a duration has room for 292 years
	for _, selector := range p.form["match[]"] {
		sel, _, err := p.parseSelector(selector)
		if err != nil {
			return nil, err
		}
		if !sel.OfBuckets() {
			continue
		}
		expression := fmt.Sprintf("sum by (le) (increase(%s\n[%ds]))", selector, min(max(1, (to-from)/1000), maxSeconds))
		r, err := p.eval(expression, promql.Instants{From: to, To: to}, nil)
		if err != nil {
			return nil, err
		}
		list = append(list, r.LabelValues(promql.LeLabel)...)
	}
	return list, nil
}

// metadata lists the type and unit of each metric. The upstream's entries win: they have a help text.
func (p *request) metadata() (data, error) {
	type entry struct {
		Type string `json:"type"`
		Help string `json:"help"`
		Unit string `json:"unit"`
	}
	selections, err := p.selections()
	if err != nil {
		return nil, err
	}
	only := p.form.Get("metric")
	names, err := p.selectedNames(selections, only)
	if err != nil {
		return nil, err
	}
	all := make(map[string]json.RawMessage)
	for _, n := range names {
		if !n.classic || only != "" {
			all[n.shown] = json.RawMessage(jsonText([]entry{{Type: "histogram", Unit: promql.UnitName(n.unit)}}))
		}
	}
	var theirs map[string]json.RawMessage
	err = p.upstreamList("metadata", len(all) > 0, &theirs, "metric", "limit", "limit_per_metric")
	maps.Copy(all, theirs)
	for _, name := range slices.Sorted(maps.Keys(all))[min(len(all), p.listLimit()):] {
		delete(all, name)
	}
	return text(jsonText(all)), err
}
