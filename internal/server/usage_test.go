package server_test

import (
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

func wantResponse(t *testing.T, c *testClient, method, request string, want ...string) {
	t.Helper()
	_, got := c.post(method, request)
	for _, text := range want {
		if !strings.Contains(got, text) {
			t.Errorf("%s %s = %s, want %s", method, request, got, text)
		}
	}
}

func TestUsage_CountsTheStreamsOfRemoteWrite(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c, p := startCluster(t, 1), startDualProcess(t)
		for range 3 {
			p.Observe(3)
			var series [][]byte
			for _, instance := range []string{"a", "b", "c"} {
				series = append(series, writetest.Classic("classic", time.Now(), p.snapshot(), "instance", instance, "route", "/")...)
			}
			series = append(series, writetest.Histogram(writetest.Labels("__name__", "native", "instance", "a"), time.Now(), p.snapshot()))
			if status, response := remoteWrite(t, c.Addr(0), writetest.Compressed(series...)); status != http.StatusNoContent {
				t.Fatalf("write = %d %q, want 204", status, response)
			}
			time.Sleep(15 * time.Second)
		}

		u, err := c.Client().Usage(t.Context(), client.UsageOptions{})
		if err != nil || len(u.Names) != 2 {
			t.Fatalf("Usage = %+v, %v, want two names", u, err)
		}
		got := u.Names[0]
		want := client.NameUsage{Name: "classic", Bytes: got.Bytes, LiveLabelSets: 1, LiveSeries: 3, OwnNodes: got.OwnNodes, Streams: 3, TopLabel: "route", TopLabelValues: 1}
		if got != want || got.Bytes == 0 || u.Names[1].Streams != 1 {
			t.Errorf("Usage lists %+v, want %+v and one stream of native", u.Names, want)
		}
		if m := u.Member; m.Forecast != client.ForecastUnknown || m.DailyGrowthBytes != nil || m.FileBytes == 0 || m.UnnamedStreams != 0 {
			t.Errorf("Usage has the member %+v, want a file without a forecast", m)
		}
	})
}

func TestUsage_LeaderCountsTheStreamsOfEveryProtocol(t *testing.T) {
	t.Parallel()
	forEachImporter(t, server.Limits{}, func(t *testing.T, m *importer) {
		m.scrape(3, "lat")
		m.scrape(3, "lat")
		wantResponse(t, dial(t, m.server.Addr()), "Usage", `{}`, `"streams":"3"`)
	})
}

func TestUsage_RejectsBadRequests(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		member := dial(t, c.Addr(0))
		wantResponse(t, member, "Usage", `{"pattern":"["}`, `"invalid_argument"`, `"field":"pattern"`)
		wantResponse(t, member, "Usage", `{"limit":10001}`, `"invalid_argument"`, `"field":"limit"`)
		wantResponse(t, member, "Usage", `{"limit":10000}`, `"names":[]`)

		gateway := dial(t, startGateway(t, nil, c).Addr())
		wantResponse(t, gateway, "Usage", `{}`, api.ReasonGateway, "dmt usage ... --addr "+c.Addr(0))
		if status, page := gateway.get("/usage"); status == http.StatusOK || !strings.Contains(page, "open this page on a member") {
			t.Errorf("GET /usage of a gateway = %d %q, want a refusal", status, page)
		}
		for _, path := range []string{"/", "/senders"} {
			_, ofGateway := gateway.get(path)
			_, ofMember := member.get(path)
			if strings.Contains(ofGateway, "./usage") || !strings.Contains(ofMember, "./usage") {
				t.Errorf("GET %s must link to the usage on a member, and only there", path)
			}
		}
	})
}

func TestUsage_LimitedTokenSeesOnlyItsNames(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		addAt(t, c, `shop_lat{route="/"}`, "web-1", pastBucket, 1)
		addAt(t, c, `salary{grade="1"}`, "web-1", pastBucket, 1)
		all := newAuthClient(t, c.Addr(0), nil)
		admin := all.withToken(all.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))

		f := func(token *dmtv1.Token, want string) {
			t.Helper()
			caller := all.withToken(admin.createToken(t, token))
			res := messageOf(caller.tracker().Usage(t.Context(), &dmtv1.UsageRequest{}))
			if got := fmt.Sprint(len(res.GetNames()), res.GetNameCount(), res.GetMember() != nil); got != want {
				t.Errorf("Usage for %v = %v, want names, their count and a member: %s", token, res, want)
			}
			if hasLimits := len(res.GetLimits()) > 0; hasLimits != (res.GetMember() != nil) {
				t.Errorf("Usage for %v = %v, want the limits only together with the member", token, res)
			}

			req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, caller.baseURL+"/usage", nil)
			if err != nil {
				t.Fatal(err)
			}
			response, err := caller.RoundTrip(req)
			if err != nil {
				t.Fatal(err)
			}
			defer response.Body.Close()
			page, err := io.ReadAll(response.Body)
			if seesOthers := regexp.MustCompile("salary|grade|state file|--max-").Match(page); err != nil || seesOthers != (res.GetMember() != nil) {
				t.Errorf("GET /usage for %v = %s, %v, want the same view as the RPC", token, page, err)
			}
		}
		f(&dmtv1.Token{Name: "reader", Role: "read"}, "2 2 true")
		f(&dmtv1.Token{Name: "shop", Role: "read", Metrics: []string{"shop_*"}}, "1 1 false")
		f(&dmtv1.Token{Name: "edge", Role: "write", Nodes: []string{"web-*"}}, "0 0 false")
	})
}

// The gauge and the shipped rule follow a member from its first values to a restart with a full disk.
func TestUsage_ForecastGaugeAndRule(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		dir := t.TempDir()
		start := func(minFreeDisk int64) (*server.Server, *testClient) {
			t.Helper()
			srv, err := startServer(t, server.Options{Listen: "127.0.0.1:0", Raft: raftfsm.Options{Dir: dir, MinFreeDisk: minFreeDisk}})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(srv.Kill)
			if err := srv.WaitReady(t.Context()); err != nil {
				t.Fatal(err)
			}
			return srv, dial(t, srv.Addr())
		}
		srv, c := start(-1)

		scrape := func() float64 {
			t.Helper()
			synctest.Wait()
			_, page := c.get("/metrics")
			seconds, err := strconv.ParseFloat(regexp.MustCompile(`(?m)^dmt_disk_until_full_seconds (.*)$`).FindStringSubmatch(page)[1], 64)
			if err != nil {
				t.Fatal(err)
			}
			return seconds
		}
		addAged := func(age time.Duration) {
			t.Helper()
			request := fmt.Sprintf(`{"metric":"lat","node":"a","values":[1],"at":%q}`, time.Now().Add(-age).Format(time.RFC3339))
			if status, response := c.post("AddValues", request); status != http.StatusOK {
				t.Fatalf("AddValues = %d %s", status, response)
			}
			time.Sleep(10 * time.Second)
		}

		addAged(0)
		scrape()
		addAged(2 * time.Hour)
		scrape()
		if got := scrape(); !math.IsNaN(got) {
			t.Errorf("with the forecast of a young member, the gauge is %v, want NaN", got)
		}

		time.Sleep(5 * time.Minute)
		scrape()
		if got := scrape(); !(got > 7*86400) {
			t.Errorf("with a new forecast, the gauge is %v, want over a week", got)
		}
		wantResponse(t, c, "Usage", `{}`, `"daily_growth_bytes":"`)

		rules, err := os.ReadFile("../../docs/grafana/alerts.yaml")
		if err != nil {
			t.Fatal(err)
		}
		rule := string(regexp.MustCompile(`expr: (.*dmt_disk_until_full_seconds.*)`).FindSubmatch(rules)[1])
		for gauge, want := range map[string]string{"0": "1", "6.9*86400": "1", "7.1*86400": "0", "+Inf": "0", "NaN": "0"} {
			expr := strings.Replace(rule, "dmt_disk_until_full_seconds", "vector("+gauge+")", 1)
			if _, got := c.get(instantQuery(expr)); !strings.Contains(got, `,"`+want+`"]`) {
				t.Errorf("%s = %s, want %s", expr, got, want)
			}
		}

		if err := srv.Shutdown(t.Context()); err != nil {
			t.Fatal(err)
		}
		_, c = start(1 << 62)
		time.Sleep(5 * time.Second)
		wantResponse(t, c, "AddValues", `{"metric":"lat","node":"a","values":[1]}`, "disk_full")
		wantResponse(t, c, "Usage", `{}`, `"name":"lat"`, `"forecast":"full"`, `"days_until_full":0`, `"daily_growth_bytes":"`)
		if got := scrape(); got != 0 {
			t.Errorf("with a full disk, the gauge is %v, want 0", got)
		}
	})
}
