package server

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// finder returns what a search finds: the metrics that a selector with braces selects, or
// those whose names contain every word, in any case.
func finder(search string) (func(window.Metric) bool, error) {
	if strings.Contains(search, "{") {
		sel, err := api.SelectorFromProto(strings.TrimSpace(search))
		return sel.Match, err
	}
	words := strings.Fields(strings.ToLower(search))
	return func(m window.Metric) bool {
		name := strings.ToLower(string(m))
		return !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(name, w) })
	}, nil
}

// findMetrics lists what a search finds and the caller may see, and says how many metrics
// that are of each name. In the usual order the list ends with those that a page shows.
func (s *webUI) findMetrics(ctx context.Context, search, order string) (list []storage.MetricInfo, names map[string]int, err error) {
	match, err := finder(search)
	if err != nil {
		return nil, nil, err
	}
	if order != "" {
		return s.Reader.SearchMetrics(ctx, match, 0)
	}
	return s.Reader.SearchMetrics(ctx, match, maxPageMetrics)
}

// sortable is a column of a table, by which it can be sorted if it compares.
type sortable[T any] struct {
	name, text string // the name is that in an address
	number     bool
	compare    func(a, b T) int // of which one comes first
}

// column is the head of a column. Its link, if it has one, leads to the page sorted by it,
// or the other way round where it is by now.
type column struct {
	pageLink
	Number bool
}

// sortTable sorts a list by the column that an address names, backwards after a minus, and
// returns the heads.
func sortTable[T any](list []T, columns []sortable[T], by string, link func(by string) string) []column {
	by, back := strings.CutPrefix(by, "-")
	heads := make([]column, len(columns))
	for i, c := range columns {
		heads[i] = column{pageLink{Text: c.text}, c.number}
		if c.compare == nil {
			continue
		}
		heads[i].Link, heads[i].Chosen = link(c.name), c.name == by
		if !heads[i].Chosen {
			continue
		}
		if !back {
			heads[i].Link = link("-" + c.name)
		}
		heads[i].Text += map[bool]string{false: "\u00a0↓", true: "\u00a0↑"}[back]
		slices.SortStableFunc(list, func(a, b T) int {
			if back {
				a, b = b, a
			}
			return c.compare(a, b)
		})
	}
	return heads
}

// metricColumns are those of the list of metrics.
var metricColumns = []sortable[storage.MetricInfo]{
	{"", "Metric", false, func(a, b storage.MetricInfo) int { return strings.Compare(string(a.Metric), string(b.Metric)) }},
	{"values", "Values", true, func(a, b storage.MetricInfo) int { return cmp.Compare(b.Count, a.Count) }},
	{"nodes", "Nodes", true, func(a, b storage.MetricInfo) int { return cmp.Compare(b.Nodes, a.Nodes) }},
	{"first", "First", false, func(a, b storage.MetricInfo) int { return cmp.Compare(a.Span.From, b.Span.From) }},
	{"last", "Last", false, func(a, b storage.MetricInfo) int { return cmp.Compare(b.Span.To, a.Span.To) }},
}
