// Package gateway reads from several independent clusters as if they were one, and forwards writes to one of
// them. It stores nothing, and calls each cluster with the token of its own caller. DESIGN.md has the
// protocol and its invariants.
package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/certs"
	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/server/resend"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/window"
)

// Cluster names a cluster and the addresses of its members, as host:port or as URLs.
type Cluster struct {
	Name      string
	Addresses []string
}

// Config holds the settings and dependencies of Clusters. All fields but WriteTo and CA are required.
type Config struct {
	Clusters []Cluster
	WriteTo  string          // the name of the cluster that receives writes; empty rejects them
	CA       *certs.Identity // has no certificate; if it is set, addresses without a scheme use TLS
	Timeout  time.Duration   // how long a cluster may be silent
	Dial     func(ctx context.Context, address string) (net.Conn, error)
	Errors   rpcerr.Mapper

	// ObserveCall receives the outcome of each call to a cluster: a value of ClusterStatus.state, or "rejected".
	ObserveCall  func(cluster, state string, took time.Duration, receivedBytes int)
	ObserveQuery query.Observer
}

var clusterName = lazy.Regexp(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$`)

// Check validates the clusters and WriteTo. It returns a *window.InputError.
func (cfg Config) Check() error {
	invalid := func(field, format string, args ...any) error {
		return &window.InputError{
			Field:   field,
			Reason:  window.ReasonConflict,
			Message: fmt.Sprintf(format, args...),
		}
	}
	if len(cfg.Clusters) == 0 {
		return invalid("cluster", "a gateway needs at least one, such as eu=eu1:7171,eu2:7171")
	}

	var names []string
	owners := make(map[string]string) // cluster names by base URL
	for _, c := range cfg.Clusters {
		switch {
		case !clusterName().MatchString(c.Name):
			return invalid("cluster",
				"%.80q is not a name of up to 63 letters, digits and the characters _ . -", c.Name)
		case slices.Contains(names, c.Name):
			return invalid("cluster", "the name %s is given twice", c.Name)
		case len(c.Addresses) == 0:
			return invalid("cluster", "%s has no address", c.Name)
		}

		for _, address := range c.Addresses {
			u, err := parseAddress(address, cfg.CA != nil)
			if err != nil {
				return invalid("cluster", "%s: %v", c.Name, err)
			}

			url := u.String()
			if owner, ok := owners[url]; ok && owner != c.Name {
				return invalid("cluster", "%s and %s both have the address %s, so its values would count twice",
					owner, c.Name, address)
			}
			owners[url] = c.Name
		}
		names = append(names, c.Name)
	}

	if cfg.WriteTo != "" && !slices.Contains(names, cfg.WriteTo) {
		return invalid("write-to", "%.80q is not one of the clusters %s", cfg.WriteTo, strings.Join(names, ", "))
	}
	return nil
}

// Clusters is the gateway's connection to all its clusters. It is safe for concurrent use.
type Clusters struct {
	cfg       Config
	all       []*cluster
	writeTo   *cluster // nil if writes are rejected
	transport *http.Transport
	client    credentialTransport
	hasTokens atomic.Bool
	grants    grantCache
	readiness readinessCache
}

var responseLimit = connect.WithReadMaxBytes(api.MaxResponseBytes)

// New returns the clusters of a valid Config, without contacting any.
func New(cfg Config) (*Clusters, error) {
	if err := cfg.Check(); err != nil {
		return nil, err
	}

	// HTTP/1.1 closes a connection when a call times out. HTTP/2 would keep using a dead one.
	transport := &http.Transport{
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			return cfg.Dial(ctx, address)
		},
		TLSClientConfig:     &tls.Config{MinVersion: tls.VersionTLS12},
		TLSHandshakeTimeout: cfg.Timeout,
		MaxIdleConnsPerHost: 128,
		IdleConnTimeout:     time.Minute,
		DisableCompression:  true,
	}
	if cfg.CA != nil { // Dial reloads the CA when its file changes
		dial := cfg.CA.Dial(cfg.Dial)
		transport.DialTLSContext = func(ctx context.Context, _, address string) (net.Conn, error) {
			return dial(ctx, address)
		}
	}

	client := credentialTransport{transport, new(api.TokenGuard)}
	g := &Clusters{cfg: cfg, transport: transport, client: client}
	reader := readTransport{client}

	for _, settings := range cfg.Clusters {
		c := &cluster{name: settings.Name, addresses: settings.Addresses}
		for _, address := range settings.Addresses {
			u, _ := parseAddress(address, cfg.CA != nil) // Check has validated it
			c.members = append(c.members, newMember(address, u, reader))
		}
		c.writer = resend.NewTrackerClient(writeTransport{c, client}, "http://"+c.name, responseLimit)

		// A random start spreads several gateways over the members.
		c.preferred.Store(rand.Int64N(int64(len(c.members))))
		g.all = append(g.all, c)

		if c.name == cfg.WriteTo {
			g.writeTo = c
		}
	}
	return g, nil
}

// Close closes the idle connections.
func (g *Clusters) Close() {
	g.transport.CloseIdleConnections()
}

// HasTokens reports whether any cluster has been seen to require tokens.
func (g *Clusters) HasTokens() bool { return g.hasTokens.Load() }

// Open implements query.Opener.
func (g *Clusters) Open(ctx context.Context, r query.Request) query.Source {
	return g.newSession(ctx, r)
}

// Now implements query.Opener.
func (g *Clusters) Now() time.Time { return time.Now() }

func (g *Clusters) newSession(ctx context.Context, r query.Request) *session {
	return &session{
		gateway:     g,
		request:     r,
		credentials: auth.CredentialsOf(ctx),
		names:       make(map[string]namesResult),
		notes:       make(map[string]*dmtv1.NameNotes),
		liveUntil:   make(map[string]map[string]int64),
	}
}

// timeoutWithin returns the given timeout, or less if the caller would give up before it learns the cause.
func timeoutWithin(ctx context.Context, timeout time.Duration) time.Duration {
	limit, ok := progress.WaitLimit(ctx)

	// A stream may pause for longer than the stall limit of its start.
	if route.FromContext(ctx).Kind == route.ServerStream {
		deadline, hasDeadline := ctx.Deadline()
		limit, ok = time.Until(deadline), hasDeadline
	}

	if ok {
		return min(timeout, limit*4/5)
	}
	return timeout
}

// observe records the outcome of a call that began at the given time.
func (g *Clusters) observe(c *cluster, began time.Time, receivedBytes int, err error) {
	if errors.Is(err, context.Canceled) || errors.Is(err, querymem.ErrExhausted) || errors.As(err, new(*querymem.TooLargeError)) {
		return // the gateway has ended the call
	}

	state := stateOf(err)
	if state == api.ClusterDenied {
		g.hasTokens.Store(true)
	}
	g.cfg.ObserveCall(c.name, state, time.Since(began), receivedBytes)
}
