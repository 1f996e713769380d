package webui

import (
	"context"
	"net/url"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/render/display/usageview"
)

// maxUsageRows limits the names on the page of usage.
const maxUsageRows = 100

// usageView is the template data for the page of usage.
type usageView struct {
	layoutView
	usageview.Report
	Pattern string
}

// usagePage shows the same report as "dmt usage".
func (ui *UI) usagePage(ctx context.Context, form url.Values) (*renderedPage, error) {
	if ui.IsGateway {
		return nil, api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonGateway, "", ""),
			"this is a gateway, which stores nothing; open this page on a member of each cluster")
	}

	v := usageView{layoutView: ui.newLayout("Usage"), Pattern: form.Get("pattern")}
	v.Refresh = 0 // the figures change slowly, and each report reads thousands of pages

	res, err := ui.Usage(ctx, &dmtv1.UsageRequest{Pattern: v.Pattern, Limit: maxUsageRows})
	if err != nil {
		return nil, err
	}
	v.Report = usageview.New(res)
	return renderTemplate("usage.html", v)
}
