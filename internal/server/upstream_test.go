package server

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/internal/server/promql/coverage"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

func TestUpstream_IsMeasuredAndClosed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		network := new(memnet.Network)
		l, err := network.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		srv, err := Start(t.Context(), Options{
			Listener: l, Dial: network.Dial, Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1},
			Upstream: upstream.Config{URL: "http://127.0.0.1:9090", Dial: network.DialContext},
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(srv.Kill)
		if _, err := srv.upstream.Call(t.Context(), "query", nil); err == nil {
			t.Error("Call of a dead upstream succeeded")
		}
		scrape := httptest.NewRecorder()
		srv.metrics.Handler(srv.log).ServeHTTP(scrape, httptest.NewRequest(http.MethodGet, "/metrics", nil))
		for _, want := range []string{`dmt_upstream_requests_total{result="unavailable"} 1`, "dmt_upstream_request_seconds_count 1"} {
			if !strings.Contains(scrape.Body.String(), want) {
				t.Errorf("/metrics lacks %s", want)
			}
		}
		srv.Kill()
		if _, err := srv.upstream.Call(t.Context(), "query", nil); err == nil || !strings.Contains(err.Error(), "stopping") {
			t.Errorf("Call after Kill = %v, want an error that the member is stopping", err)
		}
	})
}

func TestProbeUpstream_ReportsPartialResponses(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		field := r.FormValue("field")
		io.WriteString(w, `{"status":"success","data":[],`+field+`}`)
	}))
	defer server.Close()
	client, err := upstream.New(upstream.Config{URL: server.URL})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	f := &frontend{upstream: client}
	for field, want := range map[string]error{
		`"warnings":["note"]`: coverage.ErrPartial,
		`"isPartial":true`:    coverage.ErrPartial,
		`"isPartial":false`:   nil,
		`"infos":["note"]`:    nil,
	} {
		if data, err := f.probeUpstream(t.Context(), "query", url.Values{"field": {field}}); string(data) != "[]" || !errors.Is(err, want) {
			t.Errorf("probeUpstream with %s = %s, %v, want [], %v", field, data, err, want)
		}
	}
}
