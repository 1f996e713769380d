package webui

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

type withTokens struct{ noTokens }

func (withTokens) HasTokens() bool { return true }

// noSources is for pages that read nothing.
type noSources struct{ query.Opener }

func (noSources) Open(context.Context, query.Request) query.Source { return nil }

// A gateway has no tokens of its own. It learns that a token is missing only while it builds a page.
func TestPage_RedirectsToTheLoginIfAClusterWantsAToken(t *testing.T) {
	unauthenticated := connect.NewError(connect.CodeUnauthenticated, errors.New("a token is required"))
	denied := connect.NewError(connect.CodePermissionDenied, errors.New("the token may not read"))

	for name, c := range map[string]struct {
		auth         Authenticator
		buildErr     error
		wantStatus   int
		wantLocation string
	}{
		"valid token":          {withTokens{}, nil, http.StatusOK, ""},
		"no token":             {withTokens{}, unauthenticated, http.StatusSeeOther, "./login?to=%2Fmetric%3Fmetric%3Dlat"},
		"token of wrong role":  {withTokens{}, denied, http.StatusForbidden, ""},
		"no token could exist": {noTokens{}, unauthenticated, http.StatusUnauthorized, ""},
	} {
		ui := &UI{Sources: noSources{}, Auth: c.auth, Errors: nodetest.Errors}
		handler := ui.servePage(func(*UI, context.Context, url.Values) (*renderedPage, error) {
			return &renderedPage{status: http.StatusOK}, c.buildErr
		})
		page := route.Route{Pattern: "/metric", Methods: []string{http.MethodGet}, Permission: route.Read, Kind: route.Page, Handler: handler}

		w := httptest.NewRecorder()
		route.NewMux([]route.Route{page}, http.NotFound).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metric?metric=lat", nil))
		if location := w.Header().Get("Location"); w.Code != c.wantStatus || location != c.wantLocation {
			t.Errorf("%s: GET /metric = %d to %q, want %d to %q", name, w.Code, location, c.wantStatus, c.wantLocation)
		}
	}
}
