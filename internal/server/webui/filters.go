package webui

import (
	"context"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxFilters and maxFilterValues bound the menus of label values. Each value adds a link
	// to every refresh; the others are found by the menu's search.
	maxFilters      = 24
	maxFilterValues = 60

	// maxMenuBytes bounds the links of one menu. Each repeats the page's URL, which a client
	// can make long.
	maxMenuBytes = 64 << 10

	// findLabel and findText are the URL parameters of that search.
	findLabel, findText = "label", "find"
)

// filterView is the menu of one label.
type filterView struct {
	Label   string
	Current string     // the selector's conditions on the label, such as ="GET"
	Clear   string     // URL without these conditions
	Values  []pageLink // each replaces them
	Total   int        // number of values
	Left    int        // values that match the search and are not listed

	Search []formField // hidden fields of the search form; nil if all values are listed
	Find   string      // text of the search
}

type formField struct{ Name, Value string }

// condition is a condition of a selector, with its text.
type condition struct {
	window.Condition
	text string
}

// conditionPattern matches one condition in the canonical text of a selector.
var conditionPattern = regexp.MustCompile(`\w+(?:=~|!~|!=|=)"(?:[^"\\]|\\.)*"`)

// conditionsOf returns the conditions of sel. Those of a single metric are its labels.
func conditionsOf(sel window.Selector) []condition {
	var list []condition
	for _, text := range conditionPattern.FindAllString(sel.String(), -1) {
		if one, err := window.ParseSelector("m{" + text + ",*}"); err == nil {
			list = append(list, condition{one.Conditions()[0], text})
		}
	}
	return list
}

// openSelector returns the selector of the metrics of a name that meet conditions and have
// labels, whatever their other labels are. It returns "" if that exceeds a limit.
func openSelector(name string, conditions []condition, labels ...window.Label) string {
	var texts []string
	for _, c := range conditions {
		texts = append(texts, c.text)
	}
	if len(labels) > 0 {
		texts = append(texts, labelsText(labels))
	}
	sel, err := window.ParseSelector(name + "{" + strings.Join(append(texts, "*"), ",") + "}")
	if err != nil {
		return ""
	}
	return sel.String()
}

// filterOf selects the metrics of a name that meet conditions and have values in span.
func filterOf(name string, conditions []condition, span window.Span) storage.Filter {
	f := storage.Filter{Names: []string{name}, Span: span}
	for _, c := range conditions {
		f.Labels = append(f.Labels, c.Condition)
	}
	return f
}

// shortLabel returns a label's name without the resource prefix, unless stored has an
// ordinary label of that name.
func shortLabel(name string, stored []string) string {
	short := strings.TrimPrefix(name, window.ResourcePrefix)
	if _, err := window.ParseMetric(short); err != nil || slices.Contains(stored, short) {
		return name
	}
	return short
}

// filters returns a menu for each label of the selected metrics, and for each label that the
// selector mentions. A menu lists the values that occur in span together with the conditions
// on the other labels. The page is useful without menus, so errors only omit them.
func (ui *UI) filters(ctx context.Context, form url.Values, span window.Span, find formField) []filterView {
	sel, err := api.SelectorFromProto(form.Get("metric"))
	if err != nil {
		return nil
	}
	conditions := conditionsOf(sel)
	stored, err := ui.Reader.LabelNames(ctx, filterOf(sel.Name(), conditions, span))
	if err != nil {
		return nil
	}
	var labels []string
	for _, name := range stored {
		labels = append(labels, shortLabel(name, stored))
	}
	for _, c := range conditions {
		labels = append(labels, shortLabel(c.Label(), stored))
	}
	labels = slices.Compact(slices.Sorted(slices.Values(labels)))
	var menus []filterView
	for _, label := range labels[:min(len(labels), maxFilters)] {
		menu := filterView{Label: label}
		var own, others []condition
		for _, c := range conditions {
			if shortLabel(c.Label(), stored) == label {
				own = append(own, c)
			} else {
				others = append(others, c)
			}
		}
		values, err := ui.Reader.LabelValues(ctx, filterOf(sel.Name(), others, span), label)
		if err != nil {
			return nil
		}
		if find.Name == label {
			menu.Find = find.Value
		}
		menu.fill(form, sel.Name(), own, others, values)
		menus = append(menus, menu)
	}
	return menus
}

// fill sets the links of a menu. own are the selector's conditions on its label.
func (menu *filterView) fill(form url.Values, name string, own, others []condition, values []string) {
	var current []string
	for _, c := range own {
		current = append(current, strings.TrimPrefix(c.text, c.Label()))
	}
	if menu.Current = strings.Join(current, ", "); len(own) > 0 {
		menu.Clear = metricLink(form, "metric", openSelector(name, others))
	}
	if menu.Total = len(values); menu.Total > maxFilterValues || menu.Find != "" {
		hidden := withParams(form, findLabel, menu.Label)
		for _, param := range slices.Sorted(maps.Keys(hidden)) {
			for _, value := range hidden[param] {
				menu.Search = append(menu.Search, formField{param, value})
			}
		}
	}
	find, size := strings.ToLower(menu.Find), 0
	for _, value := range values {
		if !strings.Contains(strings.ToLower(value), find) {
			continue
		}
		if len(menu.Values) == maxFilterValues || size > maxMenuBytes {
			menu.Left++
		} else if selector := openSelector(name, others, window.Label{Name: menu.Label, Value: value}); selector != "" {
			chosen := len(own) > 0 && !slices.ContainsFunc(own, func(c condition) bool { return !c.Match(value) })
			link := metricLink(form, "metric", selector)
			menu.Values, size = append(menu.Values, pageLink{value, link, chosen}), size+len(link)
		}
	}
}
