package gateway

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httputil"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/attempt"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/internal/server/admission"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/internal/server/resend"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

// writeTimeout ends a write to a member that reports no progress. A member responds within ten seconds, even
// during an election or an overload.
const writeTimeout = 15 * time.Second

// reportTimeout bounds the report of a rejected write. A longer time delays the sender's error while
// the cluster hangs, and a shorter one loses the reports to a distant cluster.
const reportTimeout = 2 * time.Second

// writeError converts the error of a write. The cluster's own errors keep their code and reason, which tell
// senders whether to retry.
func (c *cluster) writeError(err error) *connect.Error {
	name := c.name
	if wire, ok := errors.AsType[*connect.Error](err); ok && connect.IsWireError(err) {
		_, hasDetail := api.FromError(err)
		if hasDetail || wire.Code() != connect.CodeUnavailable {
			return relay(wire, "cluster "+name+": ")
		}
	}

	detail := api.ErrorDetail{
		Reason:       api.ReasonClusterUnavailable,
		Limit:        name,
		RetryAfterMs: api.ShortRetryMs,
	}
	if isDialError(err) {
		detail.Field = api.FieldConnection
	}
	return api.Error(connect.CodeUnavailable, detail,
		"cluster %s, which receives this gateway's writes, is unavailable: %v", name, err)
}

// sendWrite sends a write to one member, and waits for as long as that reports progress.
func sendWrite(client attempt.HTTPClient, r *http.Request) (*http.Response, error) {
	limit, ok := progress.StallLimit(r.Context())
	if !ok || limit > writeTimeout {
		limit = writeTimeout
	}
	return attempt.Do(client, r, attempt.Options{Kind: attempt.Upload, Limit: limit})
}

// forwardRPC repeats an RPC in the cluster that receives the writes.
func forwardRPC[Q, R any](
	ctx context.Context,
	g *Clusters,
	req *Q,
	method func(dmtv1connect.TrackerClient, context.Context, *Q) (*R, error),
) (*R, error) {
	if g.writeTo == nil {
		return nil, api.NoWritesError(connect.CodeUnavailable)
	}

	ctx = resend.NewContext(ctx, admission.ReceivedBody(ctx))
	res, err := method(g.writeTo.writer, ctx, req)
	if err != nil {
		return nil, g.writeTo.writeError(err)
	}
	return res, nil
}

// Ingest forwards batches of sketches.
func (g *Clusters) Ingest(ctx context.Context, req *dmtv1.IngestRequest) (*dmtv1.IngestResponse, error) {
	if g.isForFormerCluster(ctx, req) {
		return g.ingestInFormerCluster(ctx, req)
	}
	return forwardRPC(ctx, g, req, dmtv1connect.TrackerClient.Ingest)
}

// AddValues forwards raw numbers.
func (g *Clusters) AddValues(ctx context.Context, req *dmtv1.AddValuesRequest) (*dmtv1.AddValuesResponse, error) {
	if g.writeTo == nil {
		return nil, api.NoWritesError(connect.CodeFailedPrecondition)
	}
	return forwardRPC(ctx, g, req, dmtv1connect.TrackerClient.AddValues)
}

// Settled forwards a writer's question about its batches.
func (g *Clusters) Settled(ctx context.Context, req *dmtv1.SettledRequest) (*dmtv1.SettledResponse, error) {
	return forwardRPC(ctx, g, req, dmtv1connect.TrackerClient.Settled)
}

// WriteHandler returns a handler that forwards OTLP and remote write without decoding them. observe has the
// signature of metrics.Metrics.ObserveRequest.
func (g *Clusters) WriteHandler(
	log *slog.Logger,
	observe func(context.Context, string, bool, time.Duration, error),
) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if g.writeTo == nil {
			route.Reject(w, r, api.NoWritesError(connect.CodeUnavailable))
			return
		}

		// The transport may read the body even after the handler has returned, so it needs a copy.
		body, err := io.ReadAll(r.Body)
		if err != nil {
			wire, ok := errors.AsType[*connect.Error](err)
			if !ok {
				wire = connect.NewError(connect.CodeInvalidArgument, err)
			}
			route.Reject(w, r, wire)
			return
		}
		if received := admission.ReceivedBody(r.Context()); received.Gzip != nil {
			body = received.Restore(r.Header)
		}
		newBody := func() io.ReadCloser {
			return io.NopCloser(bytes.NewReader(body))
		}

		began := time.Now()
		observeOutcome := func(err error) {
			protocol := route.FromContext(r.Context()).Protocol
			observe(r.Context(), protocol, false, time.Since(began), err)
		}

		proxy := httputil.ReverseProxy{
			Rewrite: func(p *httputil.ProxyRequest) {
				p.Out.Body = newBody()
				p.Out.ContentLength = int64(len(body))
				p.Out.TransferEncoding = nil
				p.Out.GetBody = func() (io.ReadCloser, error) {
					return newBody(), nil
				}
			},
			Transport: roundTripFunc(func(out *http.Request) (*http.Response, error) {
				// The proxy's own context would pass the member's progress reports on to the sender.
				return writeTransport{g.writeTo, g.client}.RoundTrip(out.WithContext(r.Context()))
			}),
			ModifyResponse: func(res *http.Response) error {
				var err error
				if res.StatusCode >= http.StatusMultipleChoices {
					cause := errors.New("cluster " + g.writeTo.name + ": " + res.Status)
					err = connect.NewError(codeOfStatus(res.StatusCode), cause)
				}
				observeOutcome(err)
				return nil
			},
			ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
				observeOutcome(g.writeTo.writeError(err))
				route.Reject(w, r, g.writeTo.writeError(err))
			},
			ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		}
		proxy.ServeHTTP(w, r)
	})
}

type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// ReportRejectedBodies tells the cluster of each request of OTLP or remote write whose body next
// rejects for good. Only the cluster can check the sender's token, and warn of the loss in queries.
// The context must hold the caller's credentials.
func (g *Clusters) ReportRejectedBodies(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		next.ServeHTTP(w, r)
		if g.writeTo == nil || !route.FromContext(r.Context()).IsForeign || r.Method != http.MethodPost {
			return
		}

		// WriteHandler records the cluster's own rejections without a detail.
		err := rejection.RecordedError(r.Context())
		detail, _ := api.FromError(err)
		if detail.GetReason() == api.ReasonTooLarge || detail.GetField() == "body" {
			reason := cmp.Or(detail.GetReason(), connect.CodeOf(err).String())
			g.reportRejectedBody(r, reason)
		}
	})
}

// reportRejectedBody ignores failures, because the gateway has counted and logged the rejection too.
func (g *Clusters) reportRejectedBody(r *http.Request, reason string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), reportTimeout)
	defer cancel()

	report, err := http.NewRequestWithContext(ctx, http.MethodPost, r.URL.Path, http.NoBody)
	if err != nil {
		return
	}
	report.Header.Set("Content-Type", r.Header.Get("Content-Type"))
	report.Header.Set(api.RejectedBodyHeader, reason)

	transport := writeTransport{g.writeTo, g.client}
	if res, err := transport.Do(report); err == nil {
		_ = res.Body.Close()
	}
}

// codeOfStatus is the inverse of api.HTTPStatus.
func codeOfStatus(status int) connect.Code {
	for code := connect.CodeInvalidArgument; code <= connect.CodeUnauthenticated; code++ {
		if api.HTTPStatus(code) == status {
			return code
		}
	}
	return connect.CodeUnknown
}

// commandByProcedure names the command behind each RPC that concerns only one cluster.
var commandByProcedure = map[string]string{
	dmtv1connect.TrackerDeleteProcedure:           "delete",
	dmtv1connect.TrackerMatchNodesProcedure:       "delete|quarantine",
	dmtv1connect.TrackerPlanRemovalProcedure:      "delete|quarantine",
	dmtv1connect.TrackerQuarantineProcedure:       "quarantine|release",
	dmtv1connect.TrackerHandInStreamsProcedure:    "salvage",
	dmtv1connect.TrackerPlanImportProcedure:       "import",
	dmtv1connect.TrackerImportProcedure:           "import",
	dmtv1connect.TrackerRetentionProcedure:        "retention",
	dmtv1connect.TrackerSetRetentionProcedure:     "retention",
	dmtv1connect.TrackerRetentionRulesProcedure:   "retention",
	dmtv1connect.TrackerSetRetentionRuleProcedure: "retention",
	dmtv1connect.TrackerClockProcedure:            "clock",
	dmtv1connect.TrackerAcceptClockProcedure:      "clock",
	dmtv1connect.TrackerSetClockProcedure:         "clock",
	dmtv1connect.TrackerJoinProcedure:             "join",
	dmtv1connect.TrackerRemoveProcedure:           "remove",
	dmtv1connect.TrackerTransferProcedure:         "transfer",
	dmtv1connect.TrackerTokensProcedure:           "token",
	dmtv1connect.TrackerSetTokenProcedure:         "token",
	dmtv1connect.TrackerRevokeTokenProcedure:      "token",
	dmtv1connect.TrackerVerifyProcedure:           "verify",
	dmtv1connect.TrackerVerificationProcedure:     "verify",
	dmtv1connect.TrackerCompactProcedure:          "compact",
	dmtv1connect.TrackerUsageProcedure:            "usage",
	dmtv1connect.TrackerBackupProcedure:           "backup",
}

// IsAdministration reports whether a gateway refuses an RPC.
func IsAdministration(procedure string) bool {
	return commandByProcedure[procedure] != ""
}

// RefuseAdministration responds with the command to run on each cluster.
func (g *Clusters) RefuseAdministration(w http.ResponseWriter, r *http.Request) {
	// The response has the clusters' addresses, so they must authorise the caller first.
	if _, err := g.Describe(r.Context(), api.ContactAll); err != nil {
		route.Reject(w, r, g.cfg.Errors.ConnectError(err))
		return
	}

	command := commandByProcedure[route.FromContext(r.Context()).Pattern]
	var commands []string
	for _, c := range g.all {
		commands = append(commands, fmt.Sprintf("dmt %s ... --addr %s (%s)", command, c.addresses[0], c.name))
	}

	detail := api.Detail(api.ReasonGateway, "", strings.Join(g.Names(), ", "))
	route.Reject(w, r, api.Error(connect.CodeFailedPrecondition, detail,
		`this is a gateway, which administers no cluster; run the command on each one that "dmt status" lists: %s`,
		strings.Join(commands, "; ")))
}
