package gateway

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

// probeTimeout is how long a cluster that hangs delays a scrape or a health check.
const probeTimeout = 900 * time.Millisecond

// maxGrants bounds the callers whose scrapes are remembered.
const maxGrants = 64

// grantCache remembers who may scrape the gateway, for an outage of all clusters.
type grantCache struct {
	mu      sync.Mutex
	granted map[[sha256.Size]byte]bool
}

// Authorize checks route.Monitor or route.Admin. At least one cluster must grant it, and none may deny it.
func (g *Clusters) Authorize(ctx context.Context, permission route.Permission) error {
	req := &dmtv1.IdentifyRequest{Permission: dmtv1.IdentifyRequest_ADMIN}
	if permission == route.Monitor {
		req.Permission = dmtv1.IdentifyRequest_MONITOR
	}

	_, errs := g.identifyToAll(ctx, probeTimeout, req)
	isDenied := slices.ContainsFunc(errs, isDenial)
	isGranted := !isDenied && slices.Contains(errs, nil)
	if permission == route.Monitor {
		// Scrapes must go on while no cluster responds, so the last decision stands.
		caller := auth.CredentialsOf(ctx).Fingerprint()
		isGranted = g.grants.update(caller, isGranted, isDenied)
	}

	if isGranted {
		return nil
	}
	return joinFailures(errs...)
}

// update records a decision, if there is one, and returns the latest.
func (c *grantCache) update(caller [sha256.Size]byte, isGranted, isDenied bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	switch {
	case isDenied:
		delete(c.granted, caller)
	case isGranted && len(c.granted) > 0 && len(c.granted) < maxGrants:
		c.granted[caller] = true
	case isGranted: // the cache is empty or full, so it starts anew
		c.granted = map[[sha256.Size]byte]bool{caller: true}
	}
	return c.granted[caller]
}

// CookieName returns the name of the cookie, which all gateways with the same clusters share.
func (g *Clusters) CookieName() string {
	var addresses []string
	for _, c := range g.all {
		addresses = append(addresses, c.addresses...)
	}
	slices.Sort(addresses)
	return auth.CookieName(strings.Join(addresses, " "))
}

// CheckSession returns the name of the session's token, which may have any role. At least one cluster must
// accept the session, and none may deny it.
func (g *Clusters) CheckSession(r *http.Request, s auth.Session) (tokenName string, err error) {
	ctx := auth.WithCredentials(r.Context(), auth.CredentialsOf(r.Context()).WithSession(s))

	tokenName, errs := g.identifyToAll(ctx, g.cfg.Timeout, new(dmtv1.IdentifyRequest))
	if slices.Contains(errs, nil) && !slices.ContainsFunc(errs, isDenial) {
		return tokenName, nil
	}

	err = joinFailures(errs...)
	if d, _ := api.FromError(err); d.GetReason() == api.ReasonNeedsCredentials {
		// The cluster has not seen the session, or cannot use it.
		return "", api.Error(connect.CodeUnauthenticated, api.Detail(d.GetReason(), "", ""),
			"a cluster accepts no login: each needs this token, and a proxy before it must pass the header Authorization")
	}
	return "", err
}

// identifyToAll presents the caller to every cluster. It returns the result of each, and the token's name in the
// first that knows one.
func (g *Clusters) identifyToAll(ctx context.Context, timeout time.Duration, req *dmtv1.IdentifyRequest) (tokenName string, errs []error) {
	names := make([]string, len(g.all))
	errs = inParallel(g.all, func(c *cluster) error {
		began := time.Now()
		res, err := c.identify(ctx, timeout, req)
		g.observe(c, began, 0, err)

		names[slices.Index(g.all, c)] = res.GetTokenName()
		return err
	})
	return cmp.Or(names...), errs
}

func isDenial(err error) bool { return stateOf(err) == api.ClusterDenied }

// readinessCache keeps health checks, which need no token, from multiplying into the clusters.
type readinessCache struct {
	mu        sync.Mutex
	checkedAt time.Time
	isReady   bool
}

// CheckAnyReady returns an error unless a member of some cluster has been ready within the last second.
func (g *Clusters) CheckAnyReady(ctx context.Context) error {
	c := &g.readiness

	c.mu.Lock()
	isReady := c.isReady
	isDue := time.Since(c.checkedAt) >= time.Second
	if isDue {
		c.checkedAt = time.Now()
	}
	c.mu.Unlock()

	if isDue {
		// Other callers share the result, so this one must not cancel the probe.
		isReady = g.probeMembers(context.WithoutCancel(ctx))

		c.mu.Lock()
		c.isReady = isReady
		c.mu.Unlock()
	}

	if !isReady {
		return errors.New(`no cluster is ready; "dmt status" shows why`)
	}
	return nil
}

// probeMembers reports whether any member is ready. It returns at the first one.
func (g *Clusters) probeMembers(ctx context.Context) bool {
	ctx = auth.WithCredentials(ctx, auth.Credentials{})
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	var members []*member
	for _, c := range g.all {
		members = append(members, c.members...)
	}

	isReady := inParallel(members, func(m *member) bool {
		url := m.url.JoinPath("readyz").String()
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			return false
		}
		res, err := g.client.Do(req)
		if err != nil {
			return false
		}

		// Reading the body lets the connection serve another call.
		_, readErr := io.Copy(io.Discard, io.LimitReader(res.Body, 1<<10))
		closeErr := res.Body.Close()
		if readErr != nil || closeErr != nil || res.StatusCode != http.StatusOK {
			return false
		}

		// Cancelling at once would close the connections of healthy members.
		time.AfterFunc(probeTimeout/10, cancel)
		return true
	})
	return slices.Contains(isReady, true)
}
