package gateway

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
)

// hedgeDelay is how long a member may take for a short call before the next one is called too. A shorter
// delay doubles the calls to distant clusters, and a longer one is felt when a member hangs.
const hedgeDelay = 500 * time.Millisecond

// cluster is one cluster of the gateway's settings.
type cluster struct {
	name      string
	addresses []string // as configured
	members   []*member

	preferred  atomic.Int64           // index of the member to call first
	verifiedID atomic.Pointer[string] // the cluster ID that no address has contradicted
}

type member struct {
	address    string
	url        *url.URL
	federation dmtv1connect.FederationClient
	tracker    dmtv1connect.TrackerClient
}

// parseAddress converts host:port or a URL to a base URL.
func parseAddress(address string, secure bool) (*url.URL, error) {
	full := address
	if !strings.Contains(address, "://") && secure {
		full = "https://" + address
	} else if !strings.Contains(address, "://") {
		full = "http://" + address
	}
	u, err := url.Parse(full)
	if err == nil {
		if port, _ := strconv.ParseUint(u.Port(), 10, 16); (port > 0 || u.Port() == "" && full == address) && u.Hostname() != "" &&
			(u.Scheme == "http" || u.Scheme == "https") && u.User == nil && u.RawQuery == "" && u.Fragment == "" {
			u.Path = strings.TrimRight(u.Path, "/")
			return u, nil
		}
	}
	return nil, fmt.Errorf("%.200q is neither host:port nor an http or https URL", address)
}

// credentialTransport adds the credentials of the gateway's caller to each request. It follows no redirects.
type credentialTransport struct{ base http.RoundTripper }

// Do implements connect.HTTPClient.
func (t credentialTransport) Do(r *http.Request) (*http.Response, error) {
	auth.CredentialsOf(r.Context()).AddTo(r.Header)
	return t.base.RoundTrip(r)
}

// readTransport repeats a request that fails on a connection from the pool, which the member may just have closed.
// Each failure removes one such connection.
type readTransport struct{ credentialTransport }

// Do implements connect.HTTPClient.
func (t readTransport) Do(r *http.Request) (*http.Response, error) {
	for {
		var wasPooled atomic.Bool
		trace := &httptrace.ClientTrace{GotConn: func(c httptrace.GotConnInfo) { wasPooled.Store(c.Reused) }}
		res, err := t.credentialTransport.Do(r.Clone(httptrace.WithClientTrace(r.Context(), trace)))
		if err == nil || !wasPooled.Load() || r.GetBody == nil || r.Context().Err() != nil {
			return res, err
		}
		if r.Body, err = r.GetBody(); err != nil {
			return nil, err
		}
	}
}

// rotation returns the members in the order in which to call them.
func (c *cluster) rotation() []*member {
	first := int(c.preferred.Load())
	return append(append([]*member(nil), c.members[first:]...), c.members[:first]...)
}

func (c *cluster) indexOf(m *member) (i int64) {
	for c.members[i] != m {
		i++
	}
	return i
}

func (c *cluster) prefer(m *member) { c.preferred.Store(c.indexOf(m)) }

// avoid makes the next member the preferred one, if m is.
func (c *cluster) avoid(m *member) {
	i := c.indexOf(m)
	c.preferred.CompareAndSwap(i, (i+1)%int64(len(c.members)))
}

type rpcFunc[Q, R any] = func(context.Context, *connect.Request[Q]) (*connect.Response[R], error)

// hedge returns the first good response of any member. It calls the next member after a failure, or after
// hedgeDelay. A response that isGood rejects serves only if no member has a better one within the timeout.
// Errors are *clusterErrors, or that of ctx.
func hedge[Q, R any](
	ctx context.Context, c *cluster, timeout time.Duration, req *Q, isGood func(*R) bool, method func(*member) rpcFunc[Q, R],
) (*R, error) {
	type outcome struct {
		member *member
		res    *connect.Response[R]
		err    error
	}
	var calls sync.WaitGroup
	defer calls.Wait()
	callCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	rest, outcomes := c.rotation(), make(chan outcome, len(c.members))
	var fallback *R
	var failure *clusterError
	for pending := 0; pending > 0 || len(rest) > 0; {
		var next <-chan time.Time
		if len(rest) > 0 {
			m := rest[0]
			rest, pending, next = rest[1:], pending+1, time.After(min(hedgeDelay, timeout/time.Duration(len(c.members)+1)))
			calls.Go(func() {
				res, err := method(m)(callCtx, connect.NewRequest(req))
				outcomes <- outcome{m, res, err}
			})
		}
		select {
		case <-next:
		case o := <-outcomes:
			pending--
			switch {
			case o.err != nil:
				if e := c.classify(o.member, o.err, timeout); !e.isMemberSpecific() {
					return nil, e
				} else if failure == nil || e.rank() > failure.rank() {
					failure = e
				}
			case isGood == nil || isGood(o.res.Msg):
				c.prefer(o.member)
				return o.res.Msg, nil
			default:
				fallback = o.res.Msg
			}
		}
	}
	switch {
	case fallback != nil:
		return fallback, nil
	case errors.Is(ctx.Err(), context.Canceled):
		return nil, ctx.Err()
	}
	return nil, failure
}

func (c *cluster) identify(ctx context.Context, timeout time.Duration, req *dmtv1.IdentifyRequest) (*dmtv1.IdentifyResponse, error) {
	isGood := func(r *dmtv1.IdentifyResponse) bool { return !req.GetWithStatus() || r.GetStatus().GetLeaderId() != "" }
	method := func(m *member) rpcFunc[dmtv1.IdentifyRequest, dmtv1.IdentifyResponse] { return m.federation.Identify }
	return hedge(ctx, c, timeout, req, isGood, method)
}

// verifyID checks that all addresses lead to the cluster with this ID. Otherwise a failover would change the
// results. It calls the members only when the ID is new, and ignores those that do not respond.
func (c *cluster) verifyID(ctx context.Context, id string) error {
	if known := c.verifiedID.Load(); len(c.members) == 1 || known != nil && *known == id {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, hedgeDelay)
	defer cancel()
	ids := inParallel(c.members, func(m *member) string {
		if res, err := m.federation.Identify(ctx, connect.NewRequest(new(dmtv1.IdentifyRequest))); err == nil {
			return res.Msg.GetClusterId()
		}
		return ""
	})
	for i, other := range ids {
		if other != "" && other != id {
			return &clusterError{name: c.name, state: api.ClusterIncompatible, text: fmt.Sprintf(
				"its addresses lead to different clusters: %s has the ID %s, another has %s; correct --cluster", c.members[i].address, other, id)}
		}
	}
	c.verifiedID.Store(&id)
	return nil
}

// inParallel calls f for all elements at once, and returns the results in their order.
func inParallel[T, R any](list []T, f func(T) R) []R {
	results := make([]R, len(list))
	var calls sync.WaitGroup
	for i, element := range list {
		calls.Go(func() { results[i] = f(element) })
	}
	calls.Wait()
	return results
}

// writeTransport sends each request to one member of a cluster. It tries the next member only if it could not
// connect, because some writes must not be repeated. Senders retry the others.
type writeTransport struct {
	cluster *cluster
	client  credentialTransport
}

// Do implements connect.HTTPClient.
func (t writeTransport) Do(r *http.Request) (*http.Response, error) { return t.RoundTrip(r) }

// RoundTrip implements http.RoundTripper. It uses only the path and the query of the request's URL. The
// request must have a body, and GetBody.
func (t writeTransport) RoundTrip(r *http.Request) (res *http.Response, err error) {
	if c := t.cluster; len(c.members) > 1 && c.verifiedID.Load() == nil {
		// If no member identifies the cluster, the write reports the cause.
		if own, err := c.identify(r.Context(), 2*hedgeDelay, new(dmtv1.IdentifyRequest)); err == nil {
			if err := c.verifyID(r.Context(), own.GetClusterId()); err != nil {
				return nil, errors.Join(err, r.Body.Close())
			}
		}
	}
	for i, m := range t.cluster.rotation() {
		out := r.Clone(r.Context())
		out.URL.Scheme, out.URL.Host, out.URL.Path, out.Host = m.url.Scheme, m.url.Host, m.url.Path+r.URL.Path, ""
		if i > 0 && r.GetBody != nil {
			if out.Body, err = r.GetBody(); err != nil {
				return nil, err
			}
		}
		res, err = t.client.Do(out)
		if err != nil || res.StatusCode == http.StatusServiceUnavailable {
			t.cluster.avoid(m)
		}
		if op, ok := errors.AsType[*net.OpError](err); !ok || op.Op != "dial" || r.Context().Err() != nil {
			break
		}
	}
	return res, err
}
