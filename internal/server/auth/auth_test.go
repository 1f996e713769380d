package auth

import (
	"bytes"
	"encoding/base64"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

func TestWrap_EnforcesThePermissionOfTheRoute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		member := &fakeMember{tokens: []storage.Token{{
			Name: "reader", Role: tokens.RoleRead, ExpiresMs: time.Now().Add(time.Hour).UnixMilli(),
			Secrets: []storage.Secret{{Hash: tokens.Hash("s3cret")}},
		}}}
		var log bytes.Buffer
		a := New(Config{Store: member, Node: member, Errors: nodetest.Errors, Audit: slog.New(slog.NewTextHandler(&log, nil))})
		close(a.tokensSynced)
		f := func(rt route.Route, header, value string, want int) {
			t.Helper()
			log.Reset()
			r := httptest.NewRequestWithContext(route.NewContext(t.Context(), &rt), http.MethodGet, "/", nil)
			r.Header.Set(header, value)
			w, served := httptest.NewRecorder(), false
			a.Wrap(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { served = true })).ServeHTTP(w, r)
			if w.Code != want || served != (want == http.StatusOK) {
				t.Errorf("%s: %s on %+v = %d, served %v, want %d", header, value, rt, w.Code, served, want)
			}
			if denied := want/100 == 4; denied != (log.Len() > 0) || strings.Contains(log.String(), "s3cret") {
				t.Errorf("audit log after status %d: %q", want, &log)
			}
		}
		read := route.Route{Permission: route.Read}
		f(route.Route{Permission: route.Public}, "Authorization", "", 200)
		f(read, "Authorization", "", 401)
		f(read, "Authorization", "Bearer newer", 503)
		atLeader := []storage.Token{member.tokens[0], {Name: "newer", Role: tokens.RoleRead, Secrets: []storage.Secret{{Hash: tokens.Hash("newer")}}}}
		member.catchUp = func() { member.tokens = atLeader }
		f(read, "Authorization", "Bearer newer", 200)
		f(read, "Authorization", "Bearer wrong", 401)
		f(read, "Authorization", "Bearer s3cret", 200)
		f(route.Route{Permission: route.Write}, "Authorization", "Bearer s3cret", 403)
		f(read, "Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte("anyone:s3cret")), 200)
		f(read, "Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte("s3cret:wrong")), 401)
		cookie := a.CookieName() + "=" + Cookie{Session: NewSession("s3cret", ByMember, time.Now())}.String()
		page := route.Route{Permission: route.Read, Kind: route.Page}
		f(read, "Cookie", cookie, 401)
		f(page, "Cookie", cookie, 200)
		f(page, "Cookie", a.CookieName()+"=s3cret", 401)
		time.Sleep(time.Hour)
		f(read, "Authorization", "Bearer s3cret", 401)
		f(page, "Cookie", cookie, 401)
		member.ageErr = raftfsm.ErrTooStale
		f(read, "Authorization", "Bearer s3cret", 503)
	})
}
