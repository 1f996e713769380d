package webui

import (
	"context"
	"net/http"
	"net/url"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/usage"
	"github.com/distributed-median-tracker/dmt/internal/render/display/usageview"
)

// maxUsageRows limits the names on the page of usage.
const maxUsageRows = 100

// usageView is the template data for the page of usage.
type usageView struct {
	layoutView
	usageview.Report
	Pattern, Sort string
	Columns       []columnHeader
	Problem       string // invalid input, shown instead of the report
}

// usageColumns describes the table of names. The member sorts it, because the order decides which names are listed.
var usageColumns = []columnSpec[usage.Name]{
	usageColumn("name", "Name", false),
	usageColumn("bytes", "Bytes", true),
	usageColumn("daily_growth", "Daily growth", true),
	usageColumn("live_sets", "Live label sets", true),
	usageColumn("past_sets", "Past label sets", true),
	usageColumn("live_series", "Live series", true),
	usageColumn("own_nodes", "Own nodes", true),
	usageColumn("streams", "Streams", true),
	usageColumn("top_label", "Label with most values", false),
}

func usageColumn(order usage.Order, title string, isNumeric bool) columnSpec[usage.Name] {
	return columnSpec[usage.Name]{string(order), title, isNumeric, order.Compare}
}

// usagePage shows the same report as "dmt usage".
func (ui *UI) usagePage(ctx context.Context, form url.Values) (*renderedPage, error) {
	if ui.IsGateway {
		return nil, api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonGateway, "", ""),
			"this is a gateway, which stores nothing; open this page on a member of each cluster")
	}

	v := usageView{layoutView: ui.newLayout("Usage"), Pattern: form.Get("pattern"), Sort: form.Get("sort")}
	v.Refresh = 0 // the figures change slowly, and each report reads thousands of pages

	res, err := ui.Usage(ctx, &dmtv1.UsageRequest{Pattern: v.Pattern, Sort: v.Sort, Limit: maxUsageRows})
	if ui.isInvalidInput(err) {
		v.Problem = messageOf(err)
		v.Sort = "" // it may be the invalid part, and the form cannot change it
		return renderTemplate(http.StatusBadRequest, "usage.html", v)
	}
	if err != nil {
		return nil, err
	}

	v.Report = usageview.New(res)
	if v.Pattern != "" {
		v.KeepNearLimits()
	}
	v.Columns = sortTable(nil, usageColumns, v.Sort, func(by string) string { return "./usage?" + withParams(form, "sort", by).Encode() })
	return renderTemplate(http.StatusOK, "usage.html", v)
}

// isInvalidInput reports whether err is about the parameters of a page.
func (ui *UI) isInvalidInput(err error) bool {
	return err != nil && connect.CodeOf(ui.Errors.Map(err)) == connect.CodeInvalidArgument
}
