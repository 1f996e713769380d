package webui

import (
	"net/url"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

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
