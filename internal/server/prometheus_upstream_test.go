package server_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// fakePrometheus returns constant data for each path, and records the last request. Surveys find
// no series in it, and are not recorded.
type fakePrometheus struct {
	*httptest.Server
	mu          sync.Mutex
	lastRequest string

	isPartial atomic.Bool
}

func (p *fakePrometheus) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	r.ParseForm()
	if strings.Contains(r.Form.Get("query"), "dmt_proof") {
		fmt.Fprint(w, `{"status":"success","data":{"result":[{"metric":{"dmt_proof":"time"},"values":[[1,"1"]]}]}}`)
		return
	}
	if strings.Contains(r.Form.Encode(), "__name__") || strings.HasSuffix(r.URL.Path, "/config") {
		fmt.Fprint(w, `{"status":"success"}`)
		return
	}
	p.mu.Lock()
	p.lastRequest = strings.TrimSpace(fmt.Sprint(r.Form.Encode(), " ", r.Header.Get("Authorization")))
	p.mu.Unlock()
	w.Header().Set("Content-Type", "application/json")
	if r.Form.Get("query") == "clash" {
		w.WriteHeader(http.StatusUnprocessableEntity)
		fmt.Fprint(w, `{"status":"error","errorType":"execution","error":"many-to-many"}`)
		return
	}
	fmt.Fprintf(w, `{"status":"success","isPartial":%t,"data":%s}`, p.isPartial.Load(), map[string]string{
		"query":             `{"resultType":"vector","result":[{"metric":{"instance":"web-1"},"value":[` + r.Form.Get("time") + `,"4"]}]}`,
		"labels":            `["__name__","cpu"]`,
		"label/job/values":  `["node"]`,
		"label/node/values": `["worker-1"]`,
		"label/le/values":   `["0.1","+Inf"]`,
		"series":            `[{"__name__":"lat_count","instance":"web-1"}]`,
		"metadata":          `{"cores":[{"type":"gauge","help":"Cores.","unit":""}]}`,
		"rules":             `{"groups":[{"name":"theirs"}]}`,
	}[strings.TrimPrefix(r.URL.Path, "/api/v1/")])
}

// takeLastRequest returns and clears the parameters and Authorization header of the last request.
func (p *fakePrometheus) takeLastRequest() (last string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	last, p.lastRequest = p.lastRequest, ""
	return last
}

func startFakePrometheus(t *testing.T) *fakePrometheus {
	t.Helper()
	l, err := memnet.Shared.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := new(fakePrometheus)
	p.Server = &httptest.Server{Listener: l, Config: &http.Server{Handler: p}}
	p.Start()
	t.Cleanup(p.Close)
	return p
}

func startWithUpstream(t *testing.T, address string, join ...string) *server.Server {
	t.Helper()
	srv, err := startServer(t, server.Options{
		Listen:   "127.0.0.1:0",
		Raft:     raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1, ID: fmt.Sprint("m", len(join)), Join: join},
		Upstream: upstream.Config{URL: "http://" + address, Dial: memnet.Shared.DialContext},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(srv.Kill)
	if err := srv.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	return srv
}

func TestPrometheus_Upstream(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		prometheus := startFakePrometheus(t)
		srv := startWithUpstream(t, prometheus.Listener.Addr().String())
		req := &dmtv1.AddValuesRequest{Metric: `lat{job="shop"}`, Node: "web-1", Values: []int64{1, 2}, At: fmt.Sprint(time.Now().Unix() - 30)}
		if _, err := srv.AddValues(t.Context(), req); err != nil {
			t.Fatal(err)
		}
		all := newAuthClient(t, srv.Addr(), nil)
		admin := all.withToken(all.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		caller := admin
		f := func(path, form string, status int, want, wantUpstreamRequest string) {
			t.Helper()
			got, response := grafanaClient{t, caller.baseURL, &http.Client{Transport: caller}}.call(http.MethodPost, path, form)
			if last := prometheus.takeLastRequest(); got != status || !strings.Contains(response, want) || last != wantUpstreamRequest {
				t.Errorf("%s %s: %d %s with upstream request %q, want %d %s after %q", path, form, got, response, last, status, want, wantUpstreamRequest)
			}
		}
		now := fmt.Sprint("&time=", time.Now().Unix())
		own, mixed := "query=sum(increase(lat_count[1m]))"+now, "limit=5&query="+url.QueryEscape("increase(lat_count[1m]) / on (instance) cores")+now
		f("query", own, 200, `"2"]`, "")
		f("query", "query=cores&limit=5&tenant=other&time=1", 200, `[1,"4"]`, "limit=5&query=cores&time=1")
		f("query", mixed, 200, `"0.5"]`, "query=cores"+now)
		f("query", "query=clash&time=1", 422, "many-to-many", "query=clash&time=1")
		f("labels", "", 200, `["__name__","cpu","instance","job","le","node"]`, "")
		f("label/job/values", "start=1", 200, `["node","shop"]`, "start=1")
		f("label/job/values", "match[]=up", 200, `["node"]}`, "match%5B%5D=up")
		f("label/node/values", "", 200, `["worker-1"]`, "")
		f("label/le/values", "match[]=lat_bucket", 200, `["+Inf","0.1"]`, "match%5B%5D=lat_bucket")
		f("series", "match[]=lat_count", 200, `"data":[{"__name__":"lat_count","instance":"web-1"}]`, "match%5B%5D=lat_count")
		f("metadata", "", 200, `"Cores.","unit":""}],"lat":[`, "")
		f("rules", "type=alert", 200, "theirs", "type=alert")

		prometheus.isPartial.Store(true)
		const partial = `"warnings":["the upstream has marked its response as partial`
		f("query", "query=cores&time=1", 200, partial, "query=cores&time=1")
		f("query", mixed, 200, partial, "query=cores"+now)
		f("label/job/values", "start=1", 200, partial, "start=1")
		f("series", "match[]=lat_count", 200, partial, "match%5B%5D=lat_count")
		prometheus.isPartial.Store(false)

		caller = all.withToken(admin.createToken(t, &dmtv1.Token{Name: "reader", Role: "read", Metrics: []string{"lat", "cores"}}))
		f("query", own, 200, `"2"]`, "")
		f("query", "query=cores", 200, `"result":[]},"warnings":["there is no metric cores`, "")
		f("query", "query=sum(lat_count)", 400, "without a window", "")
		f("label/job/values", "start=1", 200, `["shop"]`, "")
		f("series", "match[]=cores", 200, `"data":[]`, "")
		f("metadata", "metric=cores", 200, `"data":{}`, "")
		f("rules", "type=alert", 200, `{"groups":[]}`, "")

		caller = admin
		prometheus.Close()
		f("query", own, 200, `"2"]`, "")
		f("query", mixed, 503, "upstream Prometheus at", "")
		f("label/job/values", "", 200, `["shop"],"warnings":["the list has only dmt's metrics: upstream Prometheus at`, "")
		f("label/job/values", "match[]=up", 503, "upstream Prometheus at", "")
	})
}

func TestPrometheus_HangingUpstreamDelaysOneQuery(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		var isBack atomic.Bool
		prometheus := serveInBubble(t, func(w http.ResponseWriter, r *http.Request) {
			r.ParseForm()
			if !isBack.Load() {
				<-r.Context().Done()
			}
			new(fakePrometheus).ServeHTTP(w, r)
		})
		srv := startWithUpstream(t, prometheus)
		gateway := startGateway(t, func(o *server.GatewayOptions) {
			withCluster("c0", srv.Addr())(o)
			o.Upstream = upstream.Config{URL: "http://" + prometheus, Dial: memnet.Shared.DialContext}
		})

		for _, metric := range []string{"lat", "size"} {
			req := &dmtv1.AddValuesRequest{Metric: metric, Node: "a", Values: []int64{1}}
			if _, err := srv.AddValues(t.Context(), req); err != nil {
				t.Fatal(err)
			}
		}

		for _, address := range []string{srv.Addr(), gateway.Addr()} {
			f := func(path, form string, status int, want string, waits bool) {
				t.Helper()
				began := time.Now()
				got, response := grafanaClient{t, "http://" + address, httpClient(t)}.call(http.MethodPost, path, form)
				if took := time.Since(began); got != status || !strings.Contains(response, want) || took >= time.Second != waits {
					t.Errorf("%s %s: %d %s after %v, want %d %s, and a wait: %v", path, form, got, response, took, status, want, waits)
				}
			}
			history := fmt.Sprint("[1m])&time=", time.Now().Unix()-3600)

			isBack.Store(false)
			f("query", "query=rate(lat_count"+history, 200, "has only dmt's data", true)
			f("query", "query=rate(lat_count"+history, 200, "has only dmt's data", false)
			f("query", "query=rate(size_count"+history, 200, "has only dmt's data", false)
			f("labels", "", 200, "has only dmt's metrics", false)
			f("series", "match[]=lat_count", 200, "has only dmt's metrics", false)
			f("query", "query=cores&timeout=2s", 503, "", true)

			isBack.Store(true)
			time.Sleep(21 * time.Second) // the running ping is never answered
			f("labels", "", 200, "cpu", false)
			f("query", "query=rate(lat_count"+history, 200, `"result":[]}}`, false)
		}
	})
}

func TestPrometheus_UpstreamNeedsNoQuorum(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		address := startFakePrometheus(t).Listener.Addr().String()
		srv := startWithUpstream(t, address)
		other := startWithUpstream(t, address, srv.Addr())
		req := &dmtv1.AddValuesRequest{Metric: "lat", Node: "a", Values: []int64{1}}
		if _, err := srv.AddValues(t.Context(), req); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute) // the other member becomes a voter
		other.Kill()
		time.Sleep(time.Minute)
		f := func(path, form string, status int, wantsWarning bool) {
			t.Helper()
			got, response := grafanaClient{t, "http://" + srv.Addr(), httpClient(t)}.call(http.MethodPost, path, form)
			if got != status || strings.Contains(response, "out of date") != wantsWarning {
				t.Errorf("%s %s: %d %s, want %d, and a warning: %v", path, form, got, response, status, wantsWarning)
			}
		}
		f("query", "query=count(up)&read=linearizable", 200, false)
		f("query", "query=count(up)", 200, false)
		f("query", "query=count(up)&read=other", 400, false)
		f("rules", "read=linearizable", 200, false)
		f("label/job/values", "match[]=up&read=linearizable", 200, false)
		f("query", "query=rate(lat_count[5m])&read=linearizable", 503, false)
		f("query", "query=rate(lat_count[5m])", 503, false)
		f("query", fmt.Sprint("query=rate(lat_count[5m])&time=", time.Now().Unix()-100), 200, true)
		f("labels", "read=linearizable", 503, false)
	})
}

func TestPrometheus_UpstreamLoopIsRejected(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		first := startWithUpstream(t, startWithUpstream(t, "127.0.0.1:1").Addr())
		status, response := grafanaClient{t, "http://" + first.Addr(), httpClient(t)}.call(http.MethodGet, "query", "query=up")
		if status != 503 || !strings.Contains(response, "may be a loop") {
			t.Errorf("%d %s, want a rejection of the loop", status, response)
		}
	})
}
