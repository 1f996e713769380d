package promapi

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/prometheus/common/model"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/promql"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/storage"
)

// This file serves the lists of label names, label values and metadata. Each list is the union of
// dmt's own entries and the entries of the upstream Prometheus.

// maxListEntries limits the lists of labels, values and series. It equals the limit that Grafana
// requests.
const maxListEntries = 40_000

// These sizes estimate the memory of the entries that the selectors of a request have found, with their copies.
const (
	unitedEntryBytes = 40  // a label name or value, without its text
	matchedNameBytes = 140 // a matchedMetricName, with its place in a filter
)

func (p *apiRequest) listLimit() int {
	if p.resultLimit > 0 {
		return min(p.resultLimit, maxListEntries)
	}
	return maxListEntries
}

// applyListLimit returns how many of n entries may be listed, and adds a warning if that is fewer
// than n.
func (p *apiRequest) applyListLimit(n int) int {
	if n > p.listLimit() {
		p.Warn("the list has more than %d entries, and the rest are not listed: narrow the selector", p.listLimit())
	}
	return min(n, p.listLimit())
}

// mergeWithUpstream returns a response with the sorted union of the local entries and the
// upstream's list at path.
func (p *apiRequest) mergeWithUpstream(path string, local []string) (dataWriter, error) {
	var fromUpstream []string
	err := p.fetchUpstreamList(path, len(local) > 0, &fromUpstream, listParameters...)
	return p.sortedListResponse(append(local, fromUpstream...)), err
}

func (p *apiRequest) sortedListResponse(list []string) dataWriter {
	list = lists.SortedSet(append([]string{}, list...))
	return jsonTextWriter(jsonText(list[:p.applyListLimit(len(list))]))
}

// collectPerFilter converts the request's selectors to storage filters, and calls a listing
// function with each filter. It returns the concatenated results.
func (p *apiRequest) collectPerFilter(list func(*selectorWithFilter, storage.Filter) ([]string, error)) (all []string, _ error) {
	branches, err := p.selectorsWithFilters()
	if err != nil {
		return nil, err
	}
	for _, s := range branches {
		filters, err := p.storageFiltersFor(s)
		if err != nil {
			return nil, err
		}
		for _, f := range filters {
			found, err := list(s, f)
			if err != nil {
				return nil, err
			}
			all = append(all, found...)
			if err := querymem.From(p.ctx).Need(querymem.Union, len(all), unitedEntryBytes); err != nil {
				return nil, err
			}
		}
	}
	return all, nil
}

func (p *apiRequest) labelNames() (dataWriter, error) {
	own, err := p.collectPerFilter(func(s *selectorWithFilter, f storage.Filter) ([]string, error) {
		stored, err := p.reader.LabelNames(p.ctx, f)
		if err != nil {
			return nil, err
		}
		// Even a metric without stored labels has __name__ and the node labels. Return an empty
		// list only if no metric matches.
		if len(stored) == 0 {
			if names, err := p.reader.Names(p.ctx, f); err != nil || len(names) == 0 {
				return nil, err
			}
		}
		names := []string{promql.NameLabel, promql.InstanceLabel, promql.NodeLabel, cmp.Or(p.senderNodeLabel, promql.NodeLabel)}
		for _, label := range stored {
			names = append(names, promql.ShownNames(label)...)
		}
		if s.OfBuckets() || s.Name() == "" && !s.isUpSelector {
			names = append(names, promql.LeLabel)
		}
		return names, nil
	})
	if err != nil {
		return nil, err
	}
	return p.mergeWithUpstream("labels", own)
}

func (p *apiRequest) labelValues() (dataWriter, error) {
	path := "label/" + url.PathEscape(p.labelName) + "/values"
	label := model.UnescapeName(p.labelName, model.ValueEncodingEscaping)
	if stored, ok := intake.LabelName(label); ok && strings.ContainsFunc(label, func(r rune) bool { return r > unicode.MaxASCII }) {
		label = stored // non-ASCII label names are stored in escaped form
	}
	var own []string
	var err error
	switch label {
	case promql.LeLabel:
		return p.listBucketEdges(path)
	case promql.NameLabel:
		own, err = p.metricNames()
	default:
		own, err = p.collectPerFilter(func(s *selectorWithFilter, f storage.Filter) ([]string, error) {
			interpretations := promql.InterpretationsOf(label, p.senderNodeLabel)
			if label == promql.NodeLabel && label != p.senderNodeLabel && (s.isUpSelector || p.upstream != nil && s.AnyName()) {
				// The label "node" can mean dmt's node ID or a stored label from Kubernetes.
				// Dashboards that query "up", or all of the upstream's metrics, expect the
				// Kubernetes label. Keep only that meaning.
				interpretations = interpretations[:1]
			}
			return p.listLabelValues(f, interpretations)
		})
	}
	if err != nil {
		return nil, err
	}
	return p.mergeWithUpstream(path, own)
}

// listLabelValues lists the values of a PromQL label. Such a label can stand for a stored label or
// for the node ID. The argument interpretations lists the possible meanings, and the result has the
// values of all of them.
func (p *apiRequest) listLabelValues(f storage.Filter, interpretations []promql.LabelInterpretation) (all []string, _ error) {
	for _, interpretation := range interpretations {
		f := withConditions(f, interpretation.Where...)
		var values []string
		var err error
		if interpretation.Stored == "" {
			values, err = p.reader.NodeIDs(p.ctx, f)
		} else {
			// List only the instances that have a series in the requested span, as for node IDs.
			// The store checks that only if there is a node filter, so add one that accepts every
			// node.
			if interpretation.Stored == promql.InstanceLabel {
				f = withConditions(f, match.Present(match.Node))
			}
			values, err = p.reader.LabelValues(p.ctx, f, interpretation.Stored)
		}
		if err != nil {
			return nil, err
		}
		all = append(all, values...)
	}
	return all, nil
}

func (p *apiRequest) metricNames() ([]string, error) {
	branches, err := p.selectorsWithFilters()
	if err != nil {
		return nil, err
	}
	names, err := p.metricNamesMatchedByAny(branches, "")
	list := make([]string, len(names))
	for i, n := range names {
		list[i] = n.promQLName
	}
	return list, err
}

// listBucketEdges lists the values of the label le, for dashboard variables. It prefers the upstream's
// bucket edges, because dmt can evaluate a query for any edge, while the upstream can use only the
// edges that it stores.
func (p *apiRequest) listBucketEdges(path string) (dataWriter, error) {
	own, err := p.localBucketEdges()
	if err != nil {
		return nil, err
	}
	var fromUpstream []string
	err = p.fetchUpstreamList(path, len(own) > 0, &fromUpstream, listParameters...)
	if len(fromUpstream) > 0 {
		own = fromUpstream
	}
	return p.sortedListResponse(own), err
}

// localBucketEdges returns the bucket edges that dmt would use for a heat map of the requested
// range. The default range is the last hour.
func (p *apiRequest) localBucketEdges() (list []string, _ error) {
	now := p.reader.Now().UnixMilli()
	to, err := p.timeParameter("end", now)
	if err != nil {
		return nil, err
	}
	to = min(to, now) // Grafana rounds the end of the range up to the next minute, which may be in the future
	from, err := p.timeParameter("start", to-time.Hour.Milliseconds())
	if err != nil {
		return nil, err
	}
	const maxSeconds = 200 * 365 * 86400 // the longest range to query; a time.Duration overflows at 292 years
	for _, selector := range p.form["match[]"] {
		sel, err := p.parseSelector(selector)
		if err != nil {
			return nil, err
		}
		if !sel.OfBuckets() {
			continue
		}
		expression := fmt.Sprintf("sum by (le) (increase(%s\n[%ds]))", selector, min(max(1, (to-from)/1000), maxSeconds))
		r, err := p.evalExpression(expression, promql.Instants{From: to, To: to}, nil)
		if err != nil {
			return nil, err
		}
		list = append(list, r.LabelValues(promql.LeLabel)...)
	}
	return list, nil
}

// metadata lists the type and unit of each metric. The upstream's entries take precedence, because
// they include a help text.
func (p *apiRequest) metadata() (dataWriter, error) {
	type metricMetadata struct {
		Type string `json:"type"`
		Help string `json:"help"`
		Unit string `json:"unit"`
	}
	branches, err := p.selectorsWithFilters()
	if err != nil {
		return nil, err
	}
	onlyName := p.form.Get("metric")
	names, err := p.metricNamesMatchedByAny(branches, onlyName)
	if err != nil {
		return nil, err
	}
	all := make(map[string]json.RawMessage)
	for _, n := range names {
		if !n.hasClassicSuffix || onlyName != "" {
			all[n.promQLName] = json.RawMessage(jsonText([]metricMetadata{{Type: "histogram", Unit: promql.UnitName(n.unit)}}))
		}
	}
	var fromUpstream map[string]json.RawMessage
	err = p.fetchUpstreamList("metadata", len(all) > 0, &fromUpstream, "metric", "limit", "limit_per_metric")
	maps.Copy(all, fromUpstream)
	for _, name := range slices.Sorted(maps.Keys(all))[min(len(all), p.listLimit()):] {
		delete(all, name)
	}
	return jsonTextWriter(jsonText(all)), err
}
