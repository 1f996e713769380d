package server_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// wantOperatorPage checks the status of a page, and that it has each text, or lacks it if the text begins with "!".
func wantOperatorPage(t *testing.T, c *testClient, target string, wantStatus int, texts ...string) {
	t.Helper()
	status, page := c.get(target)
	_, page, _ = strings.Cut(page, "<main")
	for _, text := range texts {
		text, isUnwanted := strings.CutPrefix(text, "!")
		if status != wantStatus || strings.Contains(page, text) == isUnwanted {
			t.Errorf("GET %s = %d %s, want %d, and containing %q to be %v", target, status, page, wantStatus, text, !isUnwanted)
		}
	}
}

// A name without bytes fills --max-series with a backfill, beside more large names than a page lists.
func TestUsagePage_NamesTheCauseOfALimit(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		o := server.Options{Listen: "127.0.0.1:0", Limits: server.Limits{Series: 300}, Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1}}
		srv, err := startServer(t, o)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(srv.Kill)
		if err := srv.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}

		add := func(metric string, age time.Duration) {
			req := &dmtv1.AddValuesRequest{Metric: metric, Node: "web-1", Values: []int64{1}, At: fmt.Sprint(time.Now().Add(-age).Unix())}
			if _, err := srv.AddValues(t.Context(), req); err != nil {
				t.Fatal(err)
			}
		}
		for i := range 101 {
			add(fmt.Sprintf("a%03d", i), 0)
		}
		time.Sleep(10 * time.Minute)
		for i := range 160 {
			add(fmt.Sprintf(`zcart{user="%d"}`, i), 3*time.Hour)
		}

		c := dial(t, srv.Addr())
		const row, limit = `metric=zcart`, `pattern=zcart">zcart</a> (160)`
		wantResponse(t, c, "Status", `{}`, "261 series of at most 300", "160 of them are series of zcart")
		wantResponse(t, c, "Usage", `{"limit":1}`, `"names":[{"name":"zcart"`, `"live_series":"160"`,
			`{"name":"series","used":"261","limit":"300","largest_name":"zcart","largest_name_used":"160"`)
		wantResponse(t, c, "Usage", `{"limit":1,"sort":"top_label"}`, `"names":[{"name":"zcart"`)
		wantResponse(t, c, "Usage", `{"sort":"size"}`, `"field":"sort"`)
		wantOperatorPage(t, c, "/usage", http.StatusOK, row, limit, `class="n bad" data-label="Share">87 %`, `./usage?sort=live_series`)
		wantOperatorPage(t, c, "/usage?sort=name", http.StatusOK, "!"+row, limit, `./usage?sort=-name`)
		wantOperatorPage(t, c, "/usage?pattern=+zc*+", http.StatusOK, row, "!metric=a0")
		wantOperatorPage(t, c, "/usage?pattern=[", http.StatusBadRequest, `name="pattern" value="["`, "[ without ]", "!<table", "!No name")
	})
}

func TestUsage_FollowerKnowsTheNamesOfOTLPStreams(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		for scrape := range uint64(2) {
			point := fleetPoint{fleetMetric: fleetMetric{"lat", "/"}, start: time.Unix(0, 0), at: time.Now(), bins: fleetBins{4000 + scrape}}
			asOTLP(t, point).post(t, c.Addr(0))
			time.Sleep(15 * time.Second)
		}

		wantResponse(t, dial(t, c.Addr(c.Follower())), "Usage", `{}`, `"streams":"1"`, `"unnamed_streams":"0"`,
			`{"name":"streams","used":"1","limit":"2000000","largest_name":"lat"`)
	})
}

func TestSendersPage_FindsEachHostOnAMemberAndAGateway(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		for i, node := range []string{"web-1", "web-2", "web-3"} {
			server.RecordOutcome(c.Server(i/2), lateOutcome, outcome.Point{Metric: "http_server_duration", Node: node})
		}

		for _, addr := range []string{c.Addr(2), startGateway(t, nil, c).Addr()} {
			h := dial(t, addr)
			for _, search := range []string{"", "http.server.duration", "+http_server_duration+", "http_*", "web-*"} {
				wantOperatorPage(t, h, "/senders?name="+search, http.StatusOK, ">web-1<", ">web-2<", ">web-3<")
			}
			for _, search := range []string{"name=web-1", "node=web-1", "name=http_*&node=web-1"} {
				wantOperatorPage(t, h, "/senders?"+search, http.StatusOK, ">web-1<", "!web-2", `"Points">1<`)
			}

			wantOperatorPage(t, h, "/senders?name=web-4", http.StatusOK, "for the name or node &#34;web-4&#34;", "does not show that values arrive")
			wantOperatorPage(t, h, "/senders?name=%FF", http.StatusOK, "No outcomes were found")
			wantOperatorPage(t, h, "/senders?name=[", http.StatusBadRequest, `name="name" value="["`, "[ without ]", "!<table", "!No outcomes")
			wantResponse(t, h, "Senders", `{"node":"["}`, `"invalid_argument"`, `"field":"node"`)
		}
	})
}

func TestSenders_SearchShowsALimitedTokenOnlyItsNames(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		server.RecordOutcome(c.Server(0), lateOutcome, outcome.Point{Metric: "shop_lat", Node: "web-1"})
		server.RecordOutcome(c.Server(0), lateOutcome, outcome.Point{Metric: "salary", Node: "web-1"})
		server.RecordOutcome(c.Server(0), lateOutcome, outcome.Point{Metric: "salary"})
		dial(t, c.Addr(0)).post("AddValues", "junk")

		all := newAuthClient(t, c.Addr(0), nil)
		admin := all.withToken(all.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		shop := all.withToken(admin.createToken(t, &dmtv1.Token{Name: "shop", Role: "read", Metrics: []string{"shop_*"}}))

		for req, want := range map[*dmtv1.SendersRequest]int{
			{Name: "*"}: 1, {Name: "s*"}: 1, {Name: "web-1"}: 1, {Node: "*"}: 1, {Name: "salary"}: 0, {Node: "127.0.0.1"}: 0, {Name: "web-2"}: 0,
		} {
			res, err := shop.tracker().Senders(t.Context(), req)
			if err != nil || len(res.GetOutcomes()) != want || res.GetUnsearchableRows() != 0 || strings.Contains(res.String(), "salary") {
				t.Errorf("Senders(%v) = %v, %v, want %d rows of shop_lat and nothing else", req, res, err, want)
			}
		}
	})
}

func TestSenders_WriteWithoutAQuorumIsNotExpected(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		c.Kill(1)
		c.Kill(2)
		h := dial(t, c.Addr(0))
		if status, response := h.post("AddValues", `{"metric":"lat","node":"a","values":[1]}`); status == http.StatusOK {
			t.Fatalf("AddValues = %s, want a failure", response)
		}

		wantOperatorPage(t, h, "/senders", http.StatusOK, `class="bad">suspect`, "lost unless the sender retries", "!>expected<")
		wantOperatorPage(t, h, "/senders?name=lat", http.StatusOK, "Problems that may concern this search")
	})
}
