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

// maxProbeResponseBytes bounds how much of the response to the OPTIONS request of hasMemberRoutes
// is read and discarded, which lets the connection be reused.
const maxProbeResponseBytes = 4 << 10

// memberRouteHTTPClient sends Tracker RPCs to another member under api.MemberPrefix. If that member
// runs an earlier release without those routes, memberRouteHTTPClient uses the public routes.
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
	return c.pool.httpClient.Do(r)
}

// hasMemberRoutes sends an OPTIONS request to find out whether the target of r has member routes.
// Sending r itself is unreliable: a server that leaves a large body unread resets the connection,
// which can lose its 404. The result is not cached, because members change their release during an
// upgrade.
func (c memberRouteHTTPClient) hasMemberRoutes(r *http.Request) (bool, error) {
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

// allHaveMemberRoutes reports whether the cluster format guarantees that all members have member
// routes.
func (p *Pool) allHaveMemberRoutes() bool {
	select {
	case <-p.localNodeAttached:
		return p.localNode.FormatEnabled(storage.ClusterFormat1)
	default:
		return false
	}
}
