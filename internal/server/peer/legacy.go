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

// maxProbeResponseBytes limits how much of a response body hasMemberRoutes reads. The body is read
// only so that the connection can be reused.
const maxProbeResponseBytes = 4 << 10

// memberRouteHTTPClient forwards public RPCs to another member. It normally uses the member routes,
// whose paths begin with api.MemberPrefix. Earlier releases lack those routes, so for them it uses
// the public paths.
type memberRouteHTTPClient struct{ pool *Pool }

// Do implements connect.HTTPClient.
func (c memberRouteHTTPClient) Do(r *http.Request) (*http.Response, error) {
	if !c.pool.allHaveMemberRoutes() {
		found, err := c.hasMemberRoutes(r)
		if err != nil {
			return nil, err
		}
		if !found {
			r = r.Clone(r.Context())
			r.URL.Path = strings.TrimPrefix(r.URL.Path, api.MemberPrefix)
		}
	}
	return reportingClient(c).Do(r)
}

// hasMemberRoutes reports whether the member that r is addressed to serves the paths under
// api.MemberPrefix. The result is not cached, because that member may be upgraded at any time.
func (c memberRouteHTTPClient) hasMemberRoutes(r *http.Request) (bool, error) {
	// Probe with an empty OPTIONS request. If r itself were sent, the server might reset the
	// connection because of the unread body, and its 404 could be lost.
	target := *r.URL
	target.Path = api.MemberPrefix + dmtv1connect.TrackerStatusProcedure
	probe, err := http.NewRequestWithContext(r.Context(), http.MethodOptions, target.String(), http.NoBody)
	if err != nil {
		return false, err
	}
	res, err := c.pool.httpClient.Do(probe)
	if err != nil {
		return false, err
	}
	_, err = io.Copy(io.Discard, io.LimitReader(res.Body, maxProbeResponseBytes))
	return res.StatusCode != http.StatusNotFound, errors.Join(err, res.Body.Close())
}

// allHaveMemberRoutes reports whether every member is known to serve the paths under
// api.MemberPrefix. That is so from cluster format 1 on.
func (p *Pool) allHaveMemberRoutes() bool {
	select {
	case <-p.localNodeAttached:
		return p.localNode.FormatEnabled(storage.ClusterFormat1)
	default:
		return false
	}
}
