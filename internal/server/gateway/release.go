package gateway

import (
	"errors"
	"net/http"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/base/release"
)

// releaseCheck refuses a member that is too old, because it would ignore fields of a query in silence.
type releaseCheck struct {
	base    connect.HTTPClient
	address string
}

// Do implements connect.HTTPClient. It passes a result only from a member that is known to be new enough.
func (c *releaseCheck) Do(r *http.Request) (*http.Response, error) {
	res, err := c.base.Do(r)
	if err != nil || res.StatusCode != http.StatusOK {
		return res, err
	}

	if err := release.CheckPeer(c.address, res.Header.Get(release.Header)); err != nil {
		return nil, errors.Join(err, res.Body.Close())
	}
	return res, nil
}
