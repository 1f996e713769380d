package server

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

func TestProfiles_MayTakeLongerThanOtherRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := new(memnet.Network)
		l, err := network.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		client := &http.Client{Transport: &http.Transport{DialContext: network.DialContext}}
		srv := &httptest.Server{Listener: l, Config: &http.Server{Handler: newPprofHandler(func(s string) string { return s })}}
		srv.Config.ReadTimeout, srv.Config.WriteTimeout = 2*time.Second, 2*time.Second
		srv.Start()
		defer srv.Close()
		f := func(path, want string) {
			t.Helper()
			res, err := client.Get(srv.URL + "/debug/pprof/" + path)
			if err != nil {
				t.Error(err)
				return
			}
			defer res.Body.Close()
			body, err := io.ReadAll(res.Body)
			if err != nil || res.StatusCode != http.StatusOK || !strings.HasPrefix(string(body), want) {
				t.Errorf("GET %s: %s, %v, %.80q, want 200 and %q", path, res.Status, err, body, want)
			}
		}
		f("", "<html>")
		f("goroutine?debug=1", "goroutine profile:")
		f("threadcreate?seconds=3", "\x1f\x8b") // binary profiles begin with the gzip magic number
	})
}
