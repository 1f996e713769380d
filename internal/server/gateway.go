package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/certs"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/gateway"
	"github.com/distributed-median-tracker/dmt/internal/server/listener"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/server/webui"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// DefaultGatewayListen is the default listen address of a gateway.
	DefaultGatewayListen = "127.0.0.1:7170"

	// DefaultClusterTimeout outlasts an election. It ends before an attempt of the Go client does, so that
	// the client learns which cluster has failed.
	DefaultClusterTimeout = 4 * time.Second

	minClusterTimeout = 4 * partKeepAliveInterval
)

// GatewayCluster names a cluster and the addresses of its members.
type GatewayCluster = gateway.Cluster

// GatewayOptions configures a gateway. Clusters is required.
type GatewayOptions struct {
	// Options has the settings of the port, of PromQL, of memory and of logs. Dial reaches the clusters. The
	// fields for Raft, for members and for ingestion are ignored, but PromQL needs the members' RemoteWrite.
	Options

	Version  string
	Clusters []GatewayCluster
	// WriteTo names the cluster that receives all writes. Empty rejects them.
	WriteTo string
	// ClusterCA verifies the members, and has no certificate. If it is set, addresses without a scheme use TLS.
	ClusterCA *certs.Identity
	// ClusterTimeout is how long a cluster may be silent. Zero means DefaultClusterTimeout.
	ClusterTimeout time.Duration
}

// Check validates the settings of the clusters. It returns a *window.InputError.
func (o *GatewayOptions) Check() error {
	timeout := o.ClusterTimeout
	if timeout != 0 && (timeout < minClusterTimeout || timeout > time.Minute) {
		return &window.InputError{
			Field:   "cluster-timeout",
			Reason:  window.ReasonRange,
			Message: fmt.Sprintf("%v is not between %v and 1m", timeout, minClusterTimeout),
		}
	}

	cfg := gateway.Config{
		Clusters: o.Clusters,
		WriteTo:  o.WriteTo,
		CA:       o.ClusterCA,
	}
	return cfg.Check()
}

// Gateway is a running gateway. All methods are safe for concurrent use.
type Gateway struct {
	*frontend
	*readService
	*gateway.Clusters

	version      string
	certificates *certs.Identity // nil without TLS

	shutdownCtx   context.Context
	beginShutdown context.CancelFunc
	stopOnce      sync.Once
	stopErr       error
	served        chan struct{} // closed when the HTTP server has stopped accepting connections
	failed        chan struct{} // closed once fatalErr is set
	fatalErr      error
}

// StartGateway begins to serve requests. It contacts no cluster before the first one.
func StartGateway(ctx context.Context, o GatewayOptions) (_ *Gateway, err error) {
	if err := o.Check(); err != nil {
		return nil, err
	}

	o.Listen = cmp.Or(o.Listen, DefaultGatewayListen)

	// The defaults of a member would dial with its certificate.
	certificates := o.Certificates
	o.Certificates = nil
	o.MemberSecret, o.DefaultSecret = nil, nil
	o.PlainText = PlainRefused
	o.setDefaults()
	o.Certificates = certificates

	front, port, err := newFrontend(o.Options, metrics.NewGateway())
	if err != nil {
		return nil, err
	}
	g := &Gateway{
		frontend:     front,
		version:      cmp.Or(o.Version, release.Current),
		certificates: certificates,
		served:       make(chan struct{}),
		failed:       make(chan struct{}),
	}
	g.errMapper = rpcerr.Mapper{
		Log:    g.log,
		Leader: func() (id, address string) { return "", "" },
	}

	g.Clusters, err = gateway.New(gateway.Config{
		Clusters:     o.Clusters,
		WriteTo:      o.WriteTo,
		CA:           o.ClusterCA,
		Timeout:      cmp.Or(o.ClusterTimeout, DefaultClusterTimeout),
		Dial:         o.Dial,
		Errors:       g.errMapper,
		ObserveCall:  g.metrics.RegisterClusterCalls(),
		ObserveQuery: g.metrics.ObserveQuery,
	})
	if err != nil {
		return nil, err
	}

	port.IsGateway = true
	g.listener, err = listener.Listen(ctx, port)
	if err != nil {
		return nil, err
	}

	g.shutdownCtx, g.beginShutdown = context.WithCancel(context.Background())
	g.metrics.RegisterGatewayState(g.version, g.listener.Stats, certificates)
	g.prepareReads(g.shutdownCtx, o.Options, nil) // each request brings its own store
	g.readService = &readService{
		sources:    g.Clusters,
		errors:     g.errMapper,
		streamsCtx: g.shutdownCtx,
	}

	relay := auth.Relay(auth.RelayConfig{
		Errors:     g.errMapper,
		Audit:      o.Audit,
		Authorize:  g.Authorize,
		RequireTLS: certificates != nil,
		AnyHost:    o.allowsRemoteConnections(),
		CookieName: g.CookieName,
		Hosts:      g.acceptedHosts(o.Options),
	})
	g.httpServer = g.newHTTPServer(o.Options, g.routes(o.Options), g.newUI(), func(next http.Handler) http.Handler {
		return relay(g.ReportRejectedBodies(next))
	})

	go func() {
		defer close(g.served)
		if err := g.httpServer.Serve(g.listener); !errors.Is(err, http.ErrServerClosed) {
			g.fatalErr = fmt.Errorf("serve %s: %w", g.Addr(), err)
			close(g.failed)
		}
	}()
	g.log.Info("serving", "address", g.Addr(), "clusters", len(o.Clusters))
	return g, nil
}

// gatewayTracker adds the RPCs that a gateway refuses, which its routes never call.
type gatewayTracker struct {
	*Gateway
	refusedRPCs
}

// refusedRPCs embeds its methods more deeply than the Gateway does, so that those of the Gateway take precedence.
type refusedRPCs struct{ unimplementedRPCs }

type unimplementedRPCs struct {
	dmtv1connect.UnimplementedTrackerHandler
}

func (g *Gateway) routes(o Options) []route.Route {
	tracker := trackerRoutes(gatewayTracker{Gateway: g}, g.handlerOptions())
	for i := range tracker {
		rt := &tracker[i]
		if gateway.IsAdministration(rt.Pattern) {
			rt.Permission = route.AnyRole
			rt.Handler = http.HandlerFunc(g.RefuseAdministration)
		}
	}

	// auth.Relay rejects the calls of another gateway. Without these routes, this one would pass for an
	// outdated member.
	procedures := []string{
		dmtv1connect.FederationIdentifyProcedure,
		dmtv1connect.FederationBeginProcedure,
	}
	for _, procedure := range procedures {
		tracker = append(tracker, route.Route{
			Pattern:    procedure,
			Permission: route.AnyRole,
			Handler:    http.NotFoundHandler(),
		})
	}

	forward := g.WriteHandler(g.log, g.metrics.ObserveRequest)
	return slices.Concat(
		withProtocol("api", tracker),
		protocolRoutes(forward, forward, forward),
		g.sharedRoutes(o, g.newUI(), healthService{g.Err, g.checkReady}),
	)
}

func (g *Gateway) newUI() *webui.UI {
	return &webui.UI{
		Sources:      g.Clusters,
		Auth:         g.Clusters,
		Errors:       g.errMapper,
		Senders:      g.ListSenders,
		Version:      g.version,
		IsGateway:    true,
		ClusterNames: g.Clusters.Names(),
		Status: func(ctx context.Context) (*dmtv1.StatusResponse, error) {
			return g.status(ctx, api.ContactAll)
		},
	}
}

// Status describes the gateway and its clusters.
func (g *Gateway) Status(ctx context.Context, req *dmtv1.StatusRequest) (*dmtv1.StatusResponse, error) {
	res, err := g.status(ctx, req.GetClusters())
	if err != nil {
		return nil, g.errMapper.Map(err)
	}
	return res, nil
}

func (g *Gateway) status(ctx context.Context, contact string) (*dmtv1.StatusResponse, error) {
	res, err := g.Describe(ctx, contact)
	res.Address = g.Addr()
	res.Version = g.version
	if g.certificates == nil {
		return res, err
	}

	res.CertificateEnds = timestamppb.New(g.certificates.Expiry())
	if problem := g.certificates.Err(); problem != nil {
		text := "the gateway keeps its old certificate, as the new one cannot be used: " + problem.Error()
		gateway.RaiseAlarm(res, alarmCertificate, text)
	}
	if text := describeChainExpiry(g.certificates.Chain(), time.Now()); text != "" {
		gateway.RaiseAlarm(res, alarmExpiry, "the gateway "+text)
	}
	return res, err
}

// checkReady needs only one ready cluster, because the gateway can then serve partial reads.
func (g *Gateway) checkReady(ctx context.Context, requireLeader bool) error {
	if g.shutdownCtx.Err() != nil {
		return errors.New("gateway is shutting down")
	}
	if err := g.Err(); err != nil || !requireLeader {
		return err
	}
	return g.CheckAnyReady(ctx)
}

// Addr returns the address on which the gateway listens.
func (g *Gateway) Addr() string { return g.listener.Advertised() }

// Done returns a channel that is closed when the listener has failed. Err returns that failure.
func (g *Gateway) Done() <-chan struct{} { return g.failed }

// Err returns the fatal error that stopped the gateway, or nil.
func (g *Gateway) Err() error {
	select {
	case <-g.failed:
		return g.fatalErr
	default:
		return nil
	}
}

// Shutdown waits for the requests in flight until ctx ends, and closes the gateway. It is idempotent.
func (g *Gateway) Shutdown(ctx context.Context) error {
	g.stopOnce.Do(func() {
		g.beginShutdown()

		ctx, cancel := context.WithTimeout(ctx, defaultShutdownTimeout)
		defer cancel()
		g.stopErr = g.drain(ctx)
		<-g.served

		g.upstream.Close()
		g.coverage.Close()
		g.Close()
	})
	return g.stopErr
}
