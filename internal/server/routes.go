package server

import (
	"context"
	"io"
	"net/http"
	"slices"

	"connectrpc.com/connect"
	"connectrpc.com/grpchealth"
	"connectrpc.com/grpcreflect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/internal/server/admission"
	"github.com/distributed-median-tracker/dmt/internal/server/httpjson"
	"github.com/distributed-median-tracker/dmt/internal/server/promapi"
	"github.com/distributed-median-tracker/dmt/internal/server/receiver"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/senders"
	"github.com/distributed-median-tracker/dmt/internal/server/webui"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

// routes returns the route table. Paths that are not in the table get status 404.
func (s *Server) routes(o Options) []route.Route {
	options := s.handlerOptions(s.auth.AuditInterceptor())
	tracker := trackerRoutes(s, options)
	return slices.Concat(
		withProtocol("api", slices.Concat(tracker, s.federationRoutes(options))),
		s.ingestProtocolRoutes(o, options),
		withProtocol("member", s.memberRoutes(tracker, options)),
		s.sharedRoutes(o, s.newUI(), healthService{s.Err, s.checkReady}),
	)
}

func (s *Server) newUI() *webui.UI {
	return &webui.UI{
		Sources: s.reader, Auth: s.auth, Errors: s.errMapper, Senders: s.listSenders, Usage: s.reportUsage,
		MemberID: s.raftNode.ID(), Version: s.version, ClusterID: s.raftNode.ClusterID,
		Status: func(ctx context.Context) (*dmtv1.StatusResponse, error) { return s.statusForCaller(ctx), nil },
	}
}

// sharedRoutes lists the routes that differ between a member and a gateway only in their sources.
func (f *frontend) sharedRoutes(o Options, ui *webui.UI, health healthService) []route.Route {
	return slices.Concat(
		withProtocol("system", f.systemRoutes(o, health)),
		withProtocol("promql", promapi.Routes(ui.Sources, f.errMapper, f.metrics, promapi.Options{
			Upstream: f.upstream, Coverage: f.coverage, SenderNodeLabel: o.RemoteWrite.NodeLabel, PreferNodeLabel: o.PreferNodeLabel,
		})),
		withProtocol("page", ui.Routes()),
	)
}

func withProtocol(name string, routes []route.Route) []route.Route {
	for i := range routes {
		routes[i].Protocol = name
	}
	return routes
}

// withReleaseHeader states this server's release, without which clients and gateways refuse it. The response to a batch
// omits the header, because headers are most of a small node's traffic.
func withReleaseHeader(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != dmtv1connect.TrackerIngestProcedure {
			w.Header().Set(release.Header, release.Current)
		}
		next.ServeHTTP(w, r)
	})
}

// trackerRoutes lists the RPCs of the public API.
func trackerRoutes(handler dmtv1connect.TrackerHandler, options connect.HandlerOption) []route.Route {
	_, tracker := dmtv1connect.NewTrackerHandler(handler, options)
	tracker = withReleaseHeader(tracker)
	rpc := func(procedure string, permission route.Permission, kind route.Kind) route.Route {
		return route.Route{Pattern: procedure, Permission: permission, Kind: kind, Handler: tracker}
	}
	atLeader := func(procedure string, permission route.Permission, kind route.Kind) route.Route {
		return route.Route{Pattern: procedure, Permission: permission, Kind: kind, Handler: tracker, AtLeader: true}
	}
	return []route.Route{
		atLeader(dmtv1connect.TrackerIngestProcedure, route.Write, route.Ingest),
		atLeader(dmtv1connect.TrackerAddValuesProcedure, route.Write, route.Ingest),
		// Looking up stream checkpoints needs read or write permission. If the request also
		// resubmits values, the handler itself requires write permission.
		atLeader(dmtv1connect.TrackerHandInStreamsProcedure, route.ReadOrWrite, route.Ingest),
		// An import has its own pace. It takes no place in the queue of live writes, nor in their latency.
		atLeader(dmtv1connect.TrackerPlanImportProcedure, route.Write, route.Unary),
		atLeader(dmtv1connect.TrackerImportProcedure, route.Write, route.Unary),
		rpc(dmtv1connect.TrackerReadLoadsProcedure, route.Write, route.Unary),
		atLeader(dmtv1connect.TrackerWriteLoadsProcedure, route.Write, route.Unary),
		// any role may call Settled, because the caller must already know the random producer IDs
		rpc(dmtv1connect.TrackerSettledProcedure, route.AnyRole, route.Unary),
		{Pattern: dmtv1connect.TrackerStatusProcedure, Permission: route.AnyRole, Handler: tracker, AtLeader: true, Diagnostic: true},
		rpc(dmtv1connect.TrackerQueryProcedure, route.Read, route.Unary),
		rpc(dmtv1connect.TrackerQueryStreamProcedure, route.Read, route.ServerStream),
		{Pattern: dmtv1connect.TrackerWatchProcedure, Permission: route.Read, Kind: route.ServerStream, Handler: tracker, HasOwnSlots: true},
		rpc(dmtv1connect.TrackerMetricsProcedure, route.Read, route.Unary),
		rpc(dmtv1connect.TrackerNodesProcedure, route.Read, route.Unary),
		rpc(dmtv1connect.TrackerNodesStreamProcedure, route.Read, route.ServerStream),
		rpc(dmtv1connect.TrackerSketchesProcedure, route.Read, route.ServerStream),
		rpc(dmtv1connect.TrackerOutliersProcedure, route.Read, route.Unary),
		rpc(dmtv1connect.TrackerExplainProcedure, route.Read, route.Unary),
		rpc(dmtv1connect.TrackerChangesProcedure, route.Read, route.Unary),
		rpc(dmtv1connect.TrackerQuarantinesProcedure, route.Read, route.Unary),
		{Pattern: dmtv1connect.TrackerSendersProcedure, Permission: route.Read, Handler: tracker, FeedsGatewayPages: true},
		rpc(dmtv1connect.TrackerUsageProcedure, route.Read, route.Unary),
		rpc(dmtv1connect.TrackerSharedSeriesProcedure, route.Read, route.Unary),
		atLeader(dmtv1connect.TrackerRetentionProcedure, route.Read, route.Unary),
		rpc(dmtv1connect.TrackerRetentionRulesProcedure, route.Read, route.Unary),
		atLeader(dmtv1connect.TrackerClockProcedure, route.Read, route.Unary),
		atLeader(dmtv1connect.TrackerJoinProcedure, route.Admin, route.Unary),
		atLeader(dmtv1connect.TrackerRemoveProcedure, route.Admin, route.Unary),
		atLeader(dmtv1connect.TrackerTransferProcedure, route.Admin, route.Unary),
		atLeader(dmtv1connect.TrackerDeleteProcedure, route.Admin, route.Unary),
		atLeader(dmtv1connect.TrackerQuarantineProcedure, route.Admin, route.Unary),
		atLeader(dmtv1connect.TrackerPlanRemovalProcedure, route.Admin, route.Unary),
		atLeader(dmtv1connect.TrackerSetRetentionProcedure, route.Admin, route.Unary),
		atLeader(dmtv1connect.TrackerSetRetentionRuleProcedure, route.Admin, route.Unary),
		atLeader(dmtv1connect.TrackerAcceptClockProcedure, route.Admin, route.Unary),
		atLeader(dmtv1connect.TrackerSetClockProcedure, route.Admin, route.Unary),
		atLeader(dmtv1connect.TrackerTokensProcedure, route.Admin, route.Unary),
		atLeader(dmtv1connect.TrackerSetTokenProcedure, route.Admin, route.Unary),
		atLeader(dmtv1connect.TrackerRevokeTokenProcedure, route.Admin, route.Unary),
		atLeader(dmtv1connect.TrackerVerifyProcedure, route.Admin, route.Unary),
		rpc(dmtv1connect.TrackerMatchNodesProcedure, route.Admin, route.Unary),
		rpc(dmtv1connect.TrackerVerificationProcedure, route.Admin, route.Unary),
		rpc(dmtv1connect.TrackerCompactProcedure, route.Admin, route.Unary),
		{Pattern: dmtv1connect.TrackerBackupProcedure, Permission: route.Admin, Kind: route.ServerStream, Handler: tracker, HasOwnSlots: true},
	}
}

const otlpProcedure = "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export"

// ingestProtocolRoutes lists the ingest protocols of other systems, with the handlers of a member.
func (s *Server) ingestProtocolRoutes(o Options, options connect.HandlerOption) []route.Route {
	o.OTLP.Collisions = intake.NewCollisions(intake.MemberCollisionLimit, s.log.With("protocol", "otlp"))
	o.RemoteWrite.Collisions = intake.NewCollisions(intake.MemberCollisionLimit, s.log.With("protocol", "remote_write"))
	otlp := receiver.OTLP(o.OTLP, s.metrics)

	return protocolRoutes(
		rejectReportedBodies(s.receiver.GRPCHandler(otlp, otlpProcedure, options)),
		rejectReportedBodies(s.receiver.HTTPHandler(otlp)),
		rejectReportedBodies(s.receiver.RemoteWriteHandler(o.RemoteWrite)))
}

func protocolRoutes(otlpGRPC, otlpHTTP, remoteWrite http.Handler) []route.Route {
	otlpHTTP = httpjson.RequirePost("OTLP metrics, for example from an OpenTelemetry exporter", otlpHTTP)
	remoteWrite = httpjson.RequirePost("remote write samples; in Prometheus, set this address as the url of a remote_write", remoteWrite)

	routes := []route.Route{
		{Pattern: otlpProcedure, Protocol: "otlp", SizeAdvice: receiver.OTLPSizeAdvice, Handler: rejectOTLPOverHTTP(otlpGRPC)},
		{Pattern: receiver.OTLPPath, Protocol: "otlp", SizeAdvice: receiver.OTLPSizeAdvice, Handler: otlpHTTP, WriteError: receiver.WriteOTLPError},
		{
			Pattern: receiver.RemoteWritePath, Protocol: "remote_write", SizeAdvice: receiver.RemoteWriteSizeAdvice,
			Handler: remoteWrite, WriteError: receiver.WriteRemoteWriteError,
		},
	}
	for i := range routes {
		routes[i].Permission = route.Write
		routes[i].Kind = route.Ingest
		routes[i].IsForeign = true
	}

	return routes
}

// memberRoutes lists the endpoints for other members.
func (s *Server) memberRoutes(tracker []route.Route, options connect.HandlerOption) []route.Route {
	peerPattern, peerHandler := dmtv1connect.NewPeerHandler(peerService{s}, options)
	routes := []route.Route{
		{Pattern: "/raft", Permission: route.Member, Kind: route.Control, Handler: s.raftNode.UpgradeHandler()},
		{Pattern: peerPattern, Permission: route.Member, Handler: peerHandler},
		{Pattern: dmtv1connect.PeerSendersProcedure, Permission: route.Member, Handler: senders.WithPacing(peerHandler)},
	}
	for _, rt := range tracker {
		if rt.AtLeader || rt.Pattern == dmtv1connect.TrackerBackupProcedure { // a repair fetches a backup
			routes = append(routes, route.Route{
				Pattern: api.MemberPrefix + rt.Pattern, Permission: route.Member, Kind: rt.Kind, Handler: http.StripPrefix(api.MemberPrefix, rt.Handler),
				HasOwnSlots: rt.HasOwnSlots,
			})
		}
	}
	return routes
}

// systemRoutes lists the endpoints for monitoring and API discovery.
func (f *frontend) systemRoutes(o Options, s healthService) []route.Route {
	get := []string{http.MethodGet}
	health := func(pattern string, h http.HandlerFunc) route.Route {
		return route.Route{Pattern: pattern, Methods: get, Permission: route.Public, Kind: route.Probe, Handler: h}
	}
	grpcService := func(pattern string, h http.Handler) route.Route {
		return route.Route{Pattern: pattern, Permission: route.Public, Kind: route.BidiStream, Handler: h}
	}
	reflector := grpcreflect.NewStaticReflector(dmtv1connect.TrackerName, grpchealth.HealthV1ServiceName)
	return []route.Route{
		{Pattern: pprofPath, Permission: route.Admin, Kind: route.Control, Handler: newPprofHandler(o.Upstream.Redact)},
		{Pattern: "/metrics", Methods: get, Permission: route.Monitor, Kind: route.Probe, Diagnostic: true, Handler: f.metrics.Handler(f.log)},
		{Pattern: "/" + api.ProtoFile, Methods: get, Permission: route.Public, Handler: http.HandlerFunc(serveProtoFile)},
		health("/healthz", s.serveHealthz),
		health("/readyz", s.serveReadyz),
		health("/-/healthy", s.serveHealthz), // the /-/ paths are the ones that Prometheus uses
		health("/-/ready", s.serveReadyz),
		grpcService(grpchealth.NewHandler(s, admission.WithPublicSizeLimit())),
		grpcService(grpcreflect.NewHandlerV1(reflector, admission.WithPublicSizeLimit())),
		// the older reflection protocol, for older tools
		grpcService(grpcreflect.NewHandlerV1Alpha(reflector, admission.WithPublicSizeLimit())),
	}
}

func serveProtoFile(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = io.WriteString(w, api.Proto) // fails only if the client has disconnected
}
