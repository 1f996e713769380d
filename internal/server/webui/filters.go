package webui

import (
	"context"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxFilterMenus limits the number of label menus, and maxFilterValues limits the values in
	// each menu. Every value adds a link to the page on each refresh. Further values can be found
	// with the menu's search field.
	maxFilterMenus  = 24
	maxFilterValues = 60

	// maxMenuBytes limits the total size of the links in one menu. Each link repeats the page's
	// URL, whose length the client controls.
	maxMenuBytes = 64 << 10

	// searchLabelParam and searchTextParam are the URL parameters for the search within a label
	// menu.
	searchLabelParam, searchTextParam = "label", "find"
)

// filterView is the template data for the menu that filters by one label.
type filterView struct {
	Label   string
	Current string     // the selector's conditions on the label, such as ="GET"
	Clear   string     // URL of the page without the conditions on this label
	Values  []pageLink // one link per label value, which filters the page by that value
	Total   int        // number of values that the label has
	Omitted int        // number of matching label values that do not fit in the menu

	// hidden fields of the form that searches the label's values; nil if the menu needs no search
	Search []formField
	Find   string // text in the menu's search field
}

type formField struct{ Name, Value string }

// selectorWith returns the selector with the given conditions and labels, or "" if it would exceed a limit.
func selectorWith(name string, conditions []window.Condition, labels ...window.Label) string {
	sel, err := window.NewSelector(name, slices.Concat(conditions, window.Equalities(labels...))...)
	if err != nil {
		return ""
	}
	return sel.String()
}

// storageFilter returns a filter for the metrics of a name that meet conditions and have values in
// span.
func storageFilter(name string, conditions []window.Condition, span window.Span) storage.Filter {
	f := storage.Filter{Names: []string{name}, Span: span}
	for _, c := range conditions {
		f.Labels = append(f.Labels, c)
	}
	return f
}

// trimResourcePrefix removes the prefix __res_ from a label name, for display. It keeps the prefix
// if the short name is invalid, or is already among the stored label names.
func trimResourcePrefix(name string, stored []string) string {
	short := strings.TrimPrefix(name, window.ResourcePrefix)
	if _, err := window.ParseMetric(short); err != nil || slices.Contains(stored, short) {
		return name
	}
	return short
}

// buildFilterMenus returns the filter menus of the metric page, one per label. A menu offers the
// label's values that have data in the window and meet the filters on the other labels. After an
// error it returns no menus, because the page is useful without them.
//
// It also returns the constant labels, which have the same value in all selected metrics. Such a label has
// a menu only if the selector has a condition on it.
func (ui *UI) buildFilterMenus(ctx context.Context, form url.Values, span window.Span, find formField) (menus []filterView, constant []string) {
	sel, err := api.SelectorFromProto(form.Get("metric"))
	if err != nil {
		return nil, nil
	}
	conditions := sel.Open().Conditions()
	stored, err := ui.Reader.LabelNames(ctx, storageFilter(sel.Name(), conditions, span))
	if err != nil {
		return nil, nil
	}
	var labels []string
	for _, name := range stored {
		labels = append(labels, trimResourcePrefix(name, stored))
	}
	for _, c := range conditions {
		labels = append(labels, trimResourcePrefix(c.Label(), stored))
	}
	labels = slices.Compact(slices.Sorted(slices.Values(labels)))

	for _, label := range labels[:min(len(labels), maxFilterMenus)] {
		menu := filterView{Label: label}
		var own, others []window.Condition
		for _, c := range conditions {
			if trimResourcePrefix(c.Label(), stored) == label {
				own = append(own, c)
			} else {
				others = append(others, c)
			}
		}
		values, err := ui.listLabelValues(ctx, storageFilter(sel.Name(), others, span), label)
		if err != nil {
			return nil, nil
		}
		if isConstantLabel(own, values) {
			constant = append(constant, label)
			if len(own) == 0 {
				continue
			}
		}

		if ui.IsGateway && label == api.ClusterLabel && len(own) > 0 {
			// The page must not contact the clusters that it excludes, so it offers them whether or not they have data.
			values = slices.Sorted(slices.Values(ui.ClusterNames))
		}
		if find.Name == label {
			menu.Find = find.Value
		}
		menu.setLabelValueLinks(form, sel.Name(), own, others, values)
		menus = append(menus, menu)
	}
	return menus, constant
}

// listLabelValues returns the sorted values of a label in the metrics of a filter. They include "" if only some of
// those metrics lack the label, as is usual for one such as error_type.
func (ui *UI) listLabelValues(ctx context.Context, f storage.Filter, label string) ([]string, error) {
	values, err := ui.Reader.LabelValues(ctx, f, label)
	if err != nil || len(values) == 0 || ui.IsGateway && label == api.ClusterLabel {
		return values, err
	}

	f.Labels = append(f.Labels, match.In(label, ""))
	lacking, err := ui.Reader.Names(ctx, f)
	if len(lacking) > 0 {
		values = slices.Insert(values, 0, "")
	}
	return values, err
}

// isConstantLabel reports whether the conditions on a label select exactly one of its values.
func isConstantLabel(conditions []window.Condition, values []string) bool {
	isSelected := func(value string) bool { return matchesAll(conditions, value) }
	first := slices.IndexFunc(values, isSelected)
	return first >= 0 && !slices.ContainsFunc(values[first+1:], isSelected)
}

func matchesAll(conditions []window.Condition, value string) bool {
	return !slices.ContainsFunc(conditions, func(c window.Condition) bool { return !c.Match(value) })
}

// setLabelValueLinks fills a menu with one link per label value. The page's selector is passed in
// two parts: the conditions on this menu's label in own, and all other conditions in others.
func (menu *filterView) setLabelValueLinks(form url.Values, name string, own, others []window.Condition, values []string) {
	var current []string
	for _, c := range own {
		current = append(current, c.Operator().String()+strconv.Quote(c.Value()))
	}
	menu.Current = strings.Join(current, ", ")
	if len(own) > 0 {
		menu.Clear = metricLink(form, "metric", selectorWith(name, others))
	}
	if menu.Total = len(values); menu.Total > maxFilterValues || menu.Find != "" {
		menu.Search = hiddenFields(withParams(form, searchLabelParam, menu.Label))
	}
	find, size := strings.ToLower(menu.Find), 0
	for _, value := range values {
		if !strings.Contains(strings.ToLower(value), find) {
			continue
		}
		if len(menu.Values) == maxFilterValues || size > maxMenuBytes {
			menu.Omitted++
		} else if selector := selectorWith(name, others, window.Label{Name: menu.Label, Value: value}); selector != "" {
			chosen := len(own) > 0 && matchesAll(own, value)
			link := metricLink(form, "metric", selector)
			menu.Values, size = append(menu.Values, pageLink{value, link, chosen}), size+len(link)
		}
	}
}
