package client

import (
	"context"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/clienthook"
)

func init() {
	clienthook.Importer = func(client any) any { return importCalls{client.(*Client)} }
}

// importCalls makes the calls of "dmt import".
type importCalls struct{ client *Client }

func (c importCalls) PlanImport(ctx context.Context, r *dmtv1.PlanImportRequest) (*dmtv1.PlanImportResponse, error) {
	res, err := callUnary(ctx, c.client, (*member).PlanImport, r)
	return res, reportOldMember(err)
}

func (c importCalls) Import(ctx context.Context, r *dmtv1.ImportRequest) (*dmtv1.ImportResponse, error) {
	res, err := callUnary(ctx, c.client, (*member).Import, r)
	return res, reportOldMember(err)
}
