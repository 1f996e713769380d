package webui

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

// The login form leads back with a GET, which would hide that another request was denied.
func TestPageError_RedirectsOnlyPageViews(t *testing.T) {
	ui := &UI{Auth: withTokens{}}
	ctx := route.NewContext(t.Context(), &route.Route{Kind: route.Page})
	denial := connect.NewError(connect.CodeUnauthenticated, errors.New("a token is required"))

	for method, want := range map[string]int{http.MethodGet: http.StatusSeeOther, http.MethodPost: http.StatusUnauthorized} {
		w := httptest.NewRecorder()
		ui.writePageError(w, httptest.NewRequestWithContext(ctx, method, "/metric", nil), denial)
		if w.Code != want {
			t.Errorf("writePageError for %s = %d, want %d", method, w.Code, want)
		}
	}
}
