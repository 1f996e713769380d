package gateway

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
)

// releaseTrustTime is how long a member is taken to keep its release. A shorter time costs more requests for
// its status, and a longer one overlooks a downgrade for longer.
const releaseTrustTime = time.Minute

// releaseCheck refuses a member that is too old, because it would ignore fields of a query in silence.
type releaseCheck struct {
	base    connect.HTTPClient
	address string
	tracker dmtv1connect.TrackerClient // calls the member without this check

	acceptedAt atomic.Pointer[time.Time]
}

// Do implements connect.HTTPClient. It passes a result only from a member that is known to be new enough.
func (c *releaseCheck) Do(r *http.Request) (*http.Response, error) {
	res, err := c.base.Do(r)
	if err != nil || res.StatusCode != http.StatusOK {
		return res, err
	}

	if stated := res.Header.Get(release.Header); stated != "" {
		err = release.CheckPeer(c.address, stated)
	} else {
		err = c.ask(r.Context())
	}
	if err != nil {
		return nil, errors.Join(err, res.Body.Close())
	}
	return res, nil
}

// ask checks the version in the member's status, unless it was accepted lately.
func (c *releaseCheck) ask(ctx context.Context) error {
	if at := c.acceptedAt.Load(); at != nil && time.Since(*at) < releaseTrustTime {
		return nil
	}

	status, err := c.tracker.Status(ctx, new(dmtv1.StatusRequest))
	if err != nil {
		return err
	}
	if err := release.CheckPeer(c.address, status.GetVersion()); err != nil {
		return err
	}

	c.acceptedAt.Store(new(time.Now()))
	return nil
}
