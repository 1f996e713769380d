package httpjson

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http/httptest"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
)

// failingTracker fails every call, after streaming one message per byte of the metric.
type failingTracker struct {
	dmtv1connect.UnimplementedTrackerHandler
}

var errTest = api.Error(connect.CodeNotFound, api.Detail("why", "where", ""), "failed")

func (failingTracker) Nodes(context.Context, *dmtv1.NodesRequest) (*dmtv1.NodesResponse, error) {
	return nil, errTest
}

func (failingTracker) NodesStream(_ context.Context, r *dmtv1.NodesRequest, s *connect.ServerStream[dmtv1.NodesResponse]) error {
	for range r.GetMetric() {
		if err := s.Send(&dmtv1.NodesResponse{}); err != nil {
			return err
		}
	}
	return errTest
}

func TestWrap_WritesPlainJSON(t *testing.T) {
	_, tracker := dmtv1connect.NewTrackerHandler(failingTracker{})
	f := func(method, rpc, contentType, body string, wantStatus int, want string) {
		t.Helper()
		r := httptest.NewRequest(method, trackerPathPrefix+rpc, strings.NewReader(body))
		r.Header.Set("Content-Type", contentType)
		w := httptest.NewRecorder()
		Wrap(tracker).ServeHTTP(w, r)
		if w.Code != wantStatus || !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s %s %s = %d %s, want %d %s", method, rpc, body, w.Code, w.Body, wantStatus, want)
		}
		for line := range bytes.Lines(w.Body.Bytes()) {
			if !json.Valid(line) {
				t.Errorf("%s %s: line %q is not JSON", method, rpc, line)
			}
		}
	}
	const failure = `{"code":"not_found","message":"failed","reason":"why","field":"where"`
	f("POST", "Nodes", "application/json; charset=latin1", "{}", 404, failure)
	f("POST", "NodesStream", "application/json", "{}", 404, failure)
	f("POST", "NodesStream", "application/json", `{"metric":"ab"}`, 200, "{}\n{}\n"+`{"error":`+failure)
	f("POST", "Absent", "application/json", "{}", 404, `"reason":"unknown_method"`)
	f("GET", "Nodes", "", "", 405, `"reason":"http_method"`)
	f("POST", "Nodes", "text/plain", "{}", 415, `"reason":"content_type"`)
}
