package webui

import (
	"context"
	"net/http"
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
	Name, Node string // the search, as in dmtv1.SendersRequest
	Problem    string // invalid input, shown instead of the table
	IfEmpty    string
}

// sendersPage shows the same table as "dmt senders".
func (ui *UI) sendersPage(ctx context.Context, form url.Values) (*renderedPage, error) {
	began := time.Now()
	v := sendersView{layoutView: ui.newLayout("Senders"), Name: form.Get("name"), Node: form.Get("node")}

	// Protobuf rejects invalid UTF-8, so replace it in the same way as the members do.
	res, err := ui.Senders(ctx, &dmtv1.SendersRequest{Name: string([]rune(v.Name)), Node: string([]rune(v.Node)), Partial: new(true)})
	if ui.isInvalidInput(err) {
		v.Problem = messageOf(err)
		v.Refresh = 0
		return renderTemplate(http.StatusBadRequest, "senders.html", v)
	}
	if err != nil {
		return nil, err
	}

	v.Notices.MissingClusters = api.StringsFromProto(res.GetMissingClusters())
	v.Table = senderview.New(res, v.Name != "" || v.Node != "" || form.Has("all"), func(unix int64) string {
		return time.Unix(unix, 0).UTC().Format(time.DateTime)
	})
	v.IfEmpty = senderview.DescribeEmpty(v.Name, v.Node)
	v.throttleAutoRefresh(time.Since(began))
	return renderTemplate(http.StatusOK, "senders.html", v)
}
