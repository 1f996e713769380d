package webui

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/window"
)

type noTokens struct{ Authenticator }

func (noTokens) HasTokens() bool { return false }

func TestUI_RendersAndEscapes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, forwarder := nodetest.Open(t)
		nodetest.Add(t, node, `lat{route="<blink>"}`, "<blink>", 5)
		nodetest.Add(t, node, `lat{route="/b"}`, "web-2", 7)
		ui := &UI{
			Reader: query.NewReader(node, forwarder, func(window.Read, int, time.Duration) {}),
			Auth:   noTokens{}, Errors: nodetest.Errors, ClusterID: node.ClusterID,
			Status: func(context.Context) *dmtv1.StatusResponse {
				return &dmtv1.StatusResponse{Alarms: []string{"disk_full"}}
			},
		}
		mux := route.NewMux(ui.Routes(), http.NotFound)
		f := func(target string, wantStatus int, want string) {
			t.Helper()
			w := httptest.NewRecorder()
			mux.ServeHTTP(w, httptest.NewRequest(http.MethodGet, target, nil))
			if body := w.Body.String(); w.Code != wantStatus || !strings.Contains(body, want) || strings.Contains(body, "<blink>") {
				t.Errorf("GET %s = %d %s, want %d with %s", target, w.Code, body, wantStatus, want)
			}
		}
		f("/", 200, "disk_full")
		f("/?q=BLINK&sort=-values", 200, "&lt;blink&gt;")
		f("/metric?metric=lat{*}&by=route&sort=node", 200, "&lt;blink&gt;")
		f("/metric?metric=lat{*}&last=10s", 200, "Show the newest of it")
		f("/metric?metric=absent", 200, "Nothing was counted here yet.")
		f("/metric?metric=<blink>", 400, "metric: ")
		f("/plot.svg?metric=lat{*}", 200, "<svg")
		f("/login?to=<blink>", 200, `name="token"`)
	})
}

func TestLocalPath_PreventsOpenRedirects(t *testing.T) {
	for to, want := range map[string]string{
		"/metric?metric=m": "/metric?metric=m", "": "/", "//example.org": "/", `/\example.org`: "/", "/\t/example.org": "/", "https://example.org": "/",
	} {
		if got := localPath(to); got != want {
			t.Errorf("localPath(%q) = %q, want %q", to, got, want)
		}
	}
}
