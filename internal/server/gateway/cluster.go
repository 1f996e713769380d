package gateway

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"slices"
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
	writer    dmtv1connect.TrackerClient

	preferred  atomic.Int64           // index of the member to call first
	verifiedID atomic.Pointer[string] // the cluster ID that no address has contradicted
}

type member struct {
	address    string
	url        *url.URL
	transport  connect.HTTPClient
	federation dmtv1connect.FederationClient
}

func newMember(address string, u *url.URL, reader connect.HTTPClient) *member {
	check := &releaseCheck{base: reader, address: address}
	return &member{
		address:    address,
		url:        u,
		transport:  check,
		federation: dmtv1connect.NewFederationClient(check, u.String(), responseLimit),
	}
}

// parseAddress converts host:port or a URL to a base URL.
func parseAddress(address string, secure bool) (*url.URL, error) {
	hasScheme := strings.Contains(address, "://")
	var full string
	switch {
	case hasScheme:
		full = address
	case secure:
		full = "https://" + address
	default:
		full = "http://" + address
	}

	if u, err := url.Parse(full); err == nil {
		port, _ := strconv.ParseUint(u.Port(), 10, 16)
		usesDefaultPort := hasScheme && u.Port() == ""
		hasEndpoint := u.Hostname() != "" && (port > 0 || usesDefaultPort)
		isHTTP := u.Scheme == "http" || u.Scheme == "https"
		hasExtras := u.User != nil || u.RawQuery != "" || u.Fragment != ""

		if hasEndpoint && isHTTP && !hasExtras {
			u.Path = strings.TrimRight(u.Path, "/")
			return u, nil
		}
	}
	return nil, fmt.Errorf("%.200q is neither host:port nor an http or https URL", address)
}

// credentialTransport adds the credentials of the gateway's caller to each request. It follows no redirects.
type credentialTransport struct {
	base  http.RoundTripper
	guard *api.TokenGuard
}

// Do implements connect.HTTPClient.
func (t credentialTransport) Do(r *http.Request) (*http.Response, error) {
	auth.CredentialsOf(r.Context()).AddTo(r.Header)
	return t.guard.Do(r, t.base.RoundTrip)
}

// readTransport repeats a request that fails on a connection from the pool, which the member may just have closed.
// Each failure removes one such connection.
type readTransport struct{ credentialTransport }

// Do implements connect.HTTPClient.
func (t readTransport) Do(r *http.Request) (*http.Response, error) {
	for {
		var wasPooled atomic.Bool
		ctx := httptrace.WithClientTrace(r.Context(), &httptrace.ClientTrace{
			GotConn: func(c httptrace.GotConnInfo) {
				wasPooled.Store(c.Reused)
			},
		})

		res, err := t.credentialTransport.Do(r.Clone(ctx))
		if err == nil {
			return res, nil
		}
		if !wasPooled.Load() || r.GetBody == nil || r.Context().Err() != nil {
			return res, err
		}

		r.Body, err = r.GetBody()
		if err != nil {
			return nil, err
		}
	}
}

// rotation returns the members in the order in which to call them.
func (c *cluster) rotation() []*member {
	first := int(c.preferred.Load())
	return slices.Concat(c.members[first:], c.members[:first])
}

func (c *cluster) indexOf(m *member) (i int64) {
	for c.members[i] != m {
		i++
	}
	return i
}

func (c *cluster) prefer(m *member) {
	c.preferred.Store(c.indexOf(m))
}

// avoid makes the next member the preferred one, if m is.
func (c *cluster) avoid(m *member) {
	i := c.indexOf(m)
	next := (i + 1) % int64(len(c.members))
	c.preferred.CompareAndSwap(i, next)
}

// hedge returns the first good response of any member. It calls the next member after a failure, or after
// hedgeDelay. A response that isGood rejects serves only if no member has a better one within the timeout.
// Errors are *clusterErrors, or that of ctx.
// The caller must end ctx after the timeout.
func hedge[R any](
	ctx context.Context,
	c *cluster,
	timeout time.Duration,
	isGood func(*R) bool,
	call func(context.Context, *member) (*R, error),
) (*R, error) {
	type outcome struct {
		member *member
		res    *R
		err    error
	}

	var calls sync.WaitGroup
	defer calls.Wait()
	callCtx, cancel := context.WithCancel(ctx)
	defer cancel()

	// Even a short timeout must leave time to call every member.
	delay := min(hedgeDelay, timeout/time.Duration(len(c.members)+1))
	uncalled := c.rotation()
	outcomes := make(chan outcome, len(c.members))
	pending := 0

	var fallback *R
	var failure *clusterError
	for pending > 0 || len(uncalled) > 0 {
		var next <-chan time.Time
		if len(uncalled) > 0 {
			m := uncalled[0]
			uncalled = uncalled[1:]
			pending++
			next = time.After(delay)
			calls.Go(func() {
				res, err := call(callCtx, m)
				outcomes <- outcome{m, res, err}
			})
		}

		select {
		case <-next:
		case o := <-outcomes:
			pending--
			switch {
			case o.err != nil:
				e := c.classify(o.member, o.err, timeout)
				if !e.isMemberSpecific() {
					return nil, e
				}
				if failure == nil || e.rank() > failure.rank() {
					failure = e
				}
			case isGood == nil || isGood(o.res):
				c.prefer(o.member)
				return o.res, nil
			default:
				fallback = o.res
			}
		}
	}

	if fallback != nil {
		return fallback, nil
	}
	if errors.Is(ctx.Err(), context.Canceled) && !errors.Is(context.Cause(ctx), errSilent) {
		return nil, ctx.Err()
	}
	return nil, failure
}

func (c *cluster) identify(
	ctx context.Context,
	timeout time.Duration,
	req *dmtv1.IdentifyRequest,
) (*dmtv1.IdentifyResponse, error) {
	isGood := func(r *dmtv1.IdentifyResponse) bool {
		return !req.GetWithStatus() || r.GetStatus().GetLeaderId() != ""
	}
	call := func(ctx context.Context, m *member) (*dmtv1.IdentifyResponse, error) {
		return m.federation.Identify(ctx, req)
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return hedge(ctx, c, timeout, isGood, call)
}

// verifyID checks that all addresses lead to the cluster with this ID. Otherwise a failover would change the
// results. It calls the members only when the ID is new, and ignores those that do not respond.
func (c *cluster) verifyID(ctx context.Context, id string) error {
	if len(c.members) == 1 {
		return nil
	}
	if known := c.verifiedID.Load(); known != nil && *known == id {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, hedgeDelay)
	defer cancel()
	ids := inParallel(c.members, func(m *member) string {
		req := new(dmtv1.IdentifyRequest)
		res, err := m.federation.Identify(ctx, req)
		if err != nil {
			return ""
		}
		return res.GetClusterId()
	})

	for i, other := range ids {
		if other != "" && other != id {
			return &clusterError{
				name:  c.name,
				state: api.ClusterIncompatible,
				text: fmt.Sprintf(
					"its addresses lead to different clusters: %s has the ID %s, another has %s; correct --cluster",
					c.members[i].address, other, id),
			}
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
		calls.Go(func() {
			results[i] = f(element)
		})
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
func (t writeTransport) Do(r *http.Request) (*http.Response, error) {
	return t.RoundTrip(r)
}

// RoundTrip implements http.RoundTripper. It uses only the path and the query of the request's URL. The
// request must have a body, and GetBody.
func (t writeTransport) RoundTrip(r *http.Request) (res *http.Response, err error) {
	ctx := r.Context()
	c := t.cluster

	if len(c.members) > 1 && c.verifiedID.Load() == nil {
		// If no member identifies the cluster, the write reports the cause.
		own, err := c.identify(ctx, 2*hedgeDelay, new(dmtv1.IdentifyRequest))
		if err == nil {
			if err := c.verifyID(ctx, own.GetClusterId()); err != nil {
				return nil, errors.Join(err, r.Body.Close())
			}
		}
	}

	for i, m := range c.rotation() {
		out := r.Clone(ctx)
		out.URL.Scheme = m.url.Scheme
		out.URL.Host = m.url.Host
		out.URL.Path = m.url.Path + r.URL.Path
		out.Host = ""
		if i > 0 && r.GetBody != nil { // the previous attempt has closed the body
			out.Body, err = r.GetBody()
			if err != nil {
				return nil, err
			}
		}

		res, err = sendWrite(t.client, out)
		if err != nil || res.StatusCode == http.StatusServiceUnavailable {
			c.avoid(m)
		}

		if !isDialError(err) || ctx.Err() != nil {
			break
		}
	}
	return res, err
}

// isDialError reports whether err shows that a request was not sent, for lack of a connection.
func isDialError(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}
