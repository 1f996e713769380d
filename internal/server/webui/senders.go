package webui

import (
	"context"
	"net/url"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/render/display/senderview"
)

// sendersView is the template data for the table of outcomes.
type sendersView struct {
	layoutView
	senderview.Table
	Name string // metric name from the URL; empty for all names
}

// sendersPage shows the same table as "dmt senders".
func (ui *UI) sendersPage(ctx context.Context, form url.Values) (*renderedPage, error) {
	began := time.Now()
	v := sendersView{layoutView: ui.newLayout("Senders"), Name: form.Get("name")}
	res, err := ui.Senders(ctx, &dmtv1.SendersRequest{Name: v.Name, Partial: new(true)})
	if err != nil {
		return nil, err
	}
	v.Notices.MissingClusters = api.StringsFromProto(res.GetMissingClusters())
	v.Table = senderview.New(res, v.Name != "" || form.Has("all"), func(unix int64) string {
		return time.Unix(unix, 0).UTC().Format(time.DateTime)
	})
	v.throttleAutoRefresh(time.Since(began))
	return renderTemplate("senders.html", v)
}
