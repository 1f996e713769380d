package server

import (
	"cmp"
	"net/http"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/server/httpjson"
	"github.com/distributed-median-tracker/dmt/internal/server/promapi"
	"github.com/distributed-median-tracker/dmt/internal/server/receiver"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/webui"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/otlp"
)

// rejectMisdirected serves the requests that no route accepts. Senders often show only the status, so a write that it
// recognises is also listed in the table of outcomes.
func rejectMisdirected(ui *webui.UI) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		advice, writeProtocol := adviseMisdirected(r)
		if webui.IsFromBrowser(r) {
			ui.ServeNotFound(w, r, advice)
			return
		}

		rejection.SetSource(r.Context(), rejection.Source{
			Protocol: cmp.Or(writeProtocol, route.FromContext(r.Context()).Protocol, "unknown"),
			Write:    writeProtocol != "",
			Client:   route.ClientAddress(r.Context()),
		})
		httpjson.NotFound(w, r, advice)
	}
}

// adviseMisdirected returns where a request belongs, or "" if that is unknown. If the request has values for dmt, it
// also returns their protocol.
func adviseMisdirected(r *http.Request) (advice, writeProtocol string) {
	path := strings.TrimSuffix(r.URL.Path, "/")
	contentType := strings.ToLower(r.Header.Get("Content-Type"))
	isPost := r.Method == http.MethodPost
	isProtobuf := strings.HasPrefix(contentType, "application/x-protobuf")
	isJSON := strings.HasPrefix(contentType, "application/json")
	methods := route.FromContext(r.Context()).Methods

	switch {
	case strings.HasSuffix(path, "/v1/traces"), strings.HasSuffix(path, "/v1/logs"), strings.HasPrefix(path, "/opentelemetry.proto.collector."):
		return "dmt accepts only the metrics of OTLP; give its address only to the exporter of metrics, as in OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", ""
	case strings.HasSuffix(path, "/api/v1/read"):
		return "dmt does not serve remote read; query it with PromQL at /api/v1/query", ""
	case strings.HasPrefix(path, "/metrics/job"):
		return "dmt is no Pushgateway; send OTLP to " + receiver.OTLPPath + ", or remote write to " + receiver.RemoteWritePath, ""
	case isPost && receiver.IsRemoteWrite(r.Header):
		return receiver.RemoteWritePathAdvice, "remote_write"
	case isPost && isJSON && path == "":
		return receiver.OTLPPathAdvice + "; other calls go to POST /dmt.v1.Tracker/METHOD", "otlp"
	case isPost && (isProtobuf || isJSON && (strings.HasSuffix(path, "/metrics") || strings.HasSuffix(path, "/otlp"))):
		return receiver.OTLPPathAdvice, "otlp"
	case len(methods) > 0:
		return "this path accepts only " + strings.Join(methods, " and "), ""
	case strings.Contains(path, "/api/v1/"):
		return promapi.PathAdvice(), ""
	}
	return "", ""
}

// rejectOTLPOverHTTP explains the failure of an HTTP exporter that has the path of gRPC.
func rejectOTLPOverHTTP(grpc http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, isHTTP := otlp.FormatOf(r.Header.Get("Content-Type")); isHTTP {
			httpjson.NotFound(w, r, "this path is for gRPC; over HTTP, "+receiver.OTLPPathAdvice)
			return
		}
		grpc.ServeHTTP(w, r)
	})
}
