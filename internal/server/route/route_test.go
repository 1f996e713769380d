package route

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

func TestNewMux_ServesOnlyListedRoutes(t *testing.T) {
	var trace []string
	step := func(name string) Middleware {
		return func(next http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				trace = append(trace, name+FromContext(r.Context()).Pattern)
				next.ServeHTTP(w, r)
			})
		}
	}
	ok := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	mux := NewMux([]Route{
		{Pattern: "/get", Methods: []string{http.MethodGet}, Permission: Public, Handler: ok},
		{Pattern: "/tree/", Permission: Admin, Handler: ok},
	}, http.NotFound, step("1"), step("2"))
	f := func(method, path string, want int, wantTrace string) {
		t.Helper()
		trace = nil
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, httptest.NewRequest(method, path, nil))
		if got := strings.Join(trace, " "); w.Code != want || got != wantTrace {
			t.Errorf("%s %s = %d through %q, want %d through %q", method, path, w.Code, got, want, wantTrace)
		}
	}
	f("GET", "/get", 200, "1/get 2/get")
	f("HEAD", "/get", 200, "1/get 2/get")
	f("POST", "/get", 404, "")
	f("PUT", "/tree/leaf", 200, "1/tree/ 2/tree/")
	f("GET", "/%74ree/leaf", 200, "1/tree/ 2/tree/")
	f("GET", "/tree", 404, "")
	f("GET", "/other", 404, "")
	f("GET", "/get/../tree/leaf", 307, "")
}

func TestNewMux_RequiresAPermission(t *testing.T) {
	defer func() {
		if recover() == nil {
			t.Error("NewMux accepted a route without a permission")
		}
	}()
	NewMux([]Route{{Pattern: "/x"}}, http.NotFound)
}

func TestReject_UsesTheFormatOfTheRoute(t *testing.T) {
	f := func(rt *Route, contentType, want string) {
		t.Helper()
		r := httptest.NewRequestWithContext(NewContext(t.Context(), rt), http.MethodPost, "/", nil)
		r.Header.Set("Content-Type", contentType)
		w := httptest.NewRecorder()
		Reject(w, r, api.Error(connect.CodeResourceExhausted, api.ErrorDetail{RetryAfterMs: 1500}, "busy"))
		if w.Code != http.StatusTooManyRequests || w.Header().Get("Retry-After") != "2" || !strings.HasPrefix(w.Body.String(), want) {
			t.Errorf("Reject(%s) = %d %v %q, want 429, Retry-After 2 and %q", contentType, w.Code, w.Header(), w.Body, want)
		}
	}
	f(&Route{}, "application/json", `{"code":"resource_exhausted"`)
	f(&Route{}, "text/plain", "busy\n")
	f(&Route{WriteError: WriteTextError}, "application/json", "busy\n")
}

func TestReject_GivesForeignSendersTheStatusThatAllRetry(t *testing.T) {
	f := func(contentType string, retryAfterMs int64, wantStatus int, wantGRPC string) {
		t.Helper()
		r := httptest.NewRequestWithContext(NewContext(t.Context(), &Route{IsForeign: true}), http.MethodPost, "/", nil)
		r.Header.Set("Content-Type", contentType)
		w := httptest.NewRecorder()
		Reject(w, r, api.Error(connect.CodeResourceExhausted, api.ErrorDetail{RetryAfterMs: retryAfterMs}, "busy"))

		if grpc := w.Header().Get("Grpc-Status"); w.Code != wantStatus || grpc != wantGRPC {
			t.Errorf("Reject(%s, retry after %d ms) = %d with gRPC status %q, want %d with %q", contentType, retryAfterMs, w.Code, grpc, wantStatus, wantGRPC)
		}
	}
	f("application/x-protobuf", 1500, http.StatusServiceUnavailable, "")
	f("application/grpc", 1500, http.StatusOK, "14")
	f("application/grpc", 0, http.StatusOK, "8")
}
