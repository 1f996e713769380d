package client

import (
	"context"
	"fmt"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/window"
)

// Outliers ranks nodes by how much they shift the overall median, and returns the median without
// each of them. Retries and errors are as for Query, including ErrNoData.
func (c *Client) Outliers(ctx context.Context, q window.OutliersQuery) (window.Outliers, error) {
	if _, err := q.Check(time.Now(), 1); err != nil {
		return window.Outliers{}, newRefusedError(err, "")
	}
	request := api.OutliersToProto(q)
	res, err := call(ctx, c, (*member).Outliers, request)
	if err != nil {
		return window.Outliers{}, err
	}
	o, err := api.OutliersAnswerFromProto(res)
	if err != nil {
		return window.Outliers{}, fmt.Errorf("decode response: %w", err)
	}
	if o.Nodes == 0 {
		return o, ErrNoData
	}
	return o, nil
}
