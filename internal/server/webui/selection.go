package webui

import (
	"context"
	"errors"
	"maps"
	"net/url"
	"slices"
	"strings"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

// The URL parameters of a page hold its whole selection. A page first settles them: it splits lists of nodes, and
// removes the parameters that are not in force. Its queries, title, links and form then derive from the rest.

// queryFromForm builds a page's query from its URL parameters. The query is a stale read, because
// the page has already called CatchUp to bring this member up to date.
func queryFromForm(form url.Values) *dmtv1.QueryRequest {
	q := &dmtv1.QueryRequest{
		Metric: form.Get("metric"), Last: form.Get("last"), From: form.Get("from"), To: form.Get("to"),
		Step: form.Get("step"), Read: window.Stale.String(), Tz: form.Get("tz"),
		Period: form.Get("period"), Hours: form["hours"], Except: form["except"],
	}
	if q.Last == allTime {
		q.Last = ""
	}
	for _, node := range form["node"] {
		if node != "" {
			q.Nodes = append(q.Nodes, node)
		}
	}
	return q
}

// listedNode matches one name or pattern of a list. A comma in a class or after a backslash does not end it.
var listedNode = lazy.Regexp(`(?:\\.|\[[^\]]*\]|[^,])+`)

// splitNodeLists replaces each list such as "web-1, web-2" in the URL parameter "node" by its elements. A name may
// have commas and spaces too, so a text that matches a node of the metric's name stays as it is.
func (ui *UI) splitNodeLists(ctx context.Context, form url.Values) {
	var nodes []string
	for _, text := range queryFromForm(form).GetNodes() {
		elements := lists.Map(listedNode().FindAllString(text, -1), strings.TrimSpace)
		if !slices.Equal(elements, []string{text}) && !ui.matchesNoNode(ctx, form, text) {
			elements = []string{text}
		}

		for _, node := range elements {
			if node != "" {
				nodes = append(nodes, node)
			}
		}
	}
	form["node"] = nodes
}

// matchesNoNode reports whether text is known to match no node of the page's metric name.
func (ui *UI) matchesNoNode(ctx context.Context, form url.Values, text string) bool {
	if _, err := window.AutoNodes.Check([]string{text}); err != nil {
		return true // a list can be longer than a name
	}

	// The page's own queries report an error.
	check, err := ui.Reader.CheckNodes(ctx, window.Query{Metric: window.Metric(form.Get("metric")), Nodes: []string{text}, Read: window.Stale}, false)
	return err == nil && len(check.Unmatched) > 0
}

// describeNodes lists the selected nodes. It returns "" for all nodes.
func describeNodes(form url.Values) string {
	return strings.Join(lists.Map(queryFromForm(form).GetNodes(), func(node string) string {
		if strings.ContainsAny(node, ", ") {
			return `"` + node + `"`
		}
		return node
	}), ", ")
}

// selectionTitle names a selector and the selected nodes.
func selectionTitle(selector string, form url.Values) string {
	if nodes := describeNodes(form); nodes != "" {
		return selector + " on " + nodes
	}
	return selector
}

// queryFields are the URL parameters that have a visible field in the form of the metric page.
var queryFields = []string{"metric", "from", "to", "node", "by", graphParam, "tz"}

// dropRejected removes the parameter that err rejects, unless the user can correct it in the form. Otherwise every
// link of the page would lead to the same error.
func dropRejected(form url.Values, err error) {
	if input, ok := errors.AsType[*window.InputError](err); ok && !slices.Contains(queryFields, input.Field) {
		form.Del(input.Field)
	}

	// No page can show these, and an error names only the first.
	form.Del("hours")
	form.Del("except")
}

// hiddenFields returns the fields with which a form keeps all parameters other than its visible ones.
func hiddenFields(form url.Values, visible ...string) (fields []formField) {
	form = withParams(form)
	for _, name := range slices.Sorted(maps.Keys(form)) {
		if slices.Contains(visible, name) {
			continue
		}
		for _, value := range form[name] {
			fields = append(fields, formField{name, value})
		}
	}
	return fields
}
