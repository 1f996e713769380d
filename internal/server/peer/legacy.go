package peer

import (
	"errors"
	"io"
	"net/http"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/storage"
)

// maxProbeBytes bounds the part of a probe's response that is read to reuse its connection.
const maxProbeBytes = 4 << 10

// trackerClient sends Tracker RPCs to the member routes, or to the public routes of
// a member of an earlier release, which has no others.
type trackerClient struct{ pool *Pool }

// Do implements connect.HTTPClient.
func (c trackerClient) Do(r *http.Request) (*http.Response, error) {
	if !c.pool.upgraded() {
		found, err := c.hasMemberRoutes(r)
		if err != nil {
			return nil, err
		}
		if !found {
			r = r.Clone(r.Context())
			r.URL.Path = strings.TrimPrefix(r.URL.Path, api.MemberPrefix)
		}
	}
	return c.pool.http.Do(r)
}

// hasMemberRoutes probes the receiver of r. Trying r itself would not do: a server
// that leaves a large body unread resets the connection, which can lose its 404. The
// result is not cached, because members change their release during an upgrade.
func (c trackerClient) hasMemberRoutes(r *http.Request) (bool, error) {
	target := *r.URL
	target.Path = api.MemberPrefix + dmtv1connect.TrackerStatusProcedure
	probe, err := http.NewRequestWithContext(r.Context(), http.MethodOptions, target.String(), http.NoBody)
	if err != nil {
		return false, err
	}
	res, err := c.pool.http.Do(probe)
	if err != nil {
		return false, err
	}
	_, err = io.Copy(io.Discard, io.LimitReader(res.Body, maxProbeBytes))
	return res.StatusCode != http.StatusNotFound, errors.Join(err, res.Body.Close())
}

// upgraded reports whether all members are known to have member routes.
func (p *Pool) upgraded() bool {
	select {
	case <-p.attached:
		return p.local.FormatEnabled(storage.ClusterFormat1)
	default:
		return false
	}
}
