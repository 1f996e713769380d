package importer

import (
	"context"
	"fmt"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// busyPause is the wait after a busy response. A shorter one sends more requests in vain.
const busyPause = 200 * time.Millisecond

// Cluster makes the calls of an import.
type Cluster interface {
	PlanImport(context.Context, *dmtv1.PlanImportRequest) (*dmtv1.PlanImportResponse, error)
	Import(context.Context, *dmtv1.ImportRequest) (*dmtv1.ImportResponse, error)
}

// NewCluster returns the Cluster of a client. It retries each call until the timeout, also while the cluster is busy.
func NewCluster(c *client.Client, timeout time.Duration) Cluster {
	return patientCluster{clienthook.Of(c), timeout}
}

type patientCluster struct {
	calls   clienthook.Hook
	timeout time.Duration
}

func (c patientCluster) PlanImport(ctx context.Context, r *dmtv1.PlanImportRequest) (*dmtv1.PlanImportResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	return c.calls.Call(ctx, clienthook.RPC.PlanImport, r)
}

func (c patientCluster) Import(ctx context.Context, r *dmtv1.ImportRequest) (*dmtv1.ImportResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	for {
		res, err := c.calls.Call(ctx, clienthook.RPC.Import, r)
		if res.GetBusy() == "" {
			return res, err
		}

		select {
		case <-time.After(busyPause):
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return nil, fmt.Errorf("%s: %w", res.GetBusy(), ctx.Err())
		}
	}
}
