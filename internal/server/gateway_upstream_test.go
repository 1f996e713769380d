package server_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	promstorage "github.com/prometheus/prometheus/storage"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

// scrapedSeries is an upstream that evaluates queries with Prometheus' engine. It lists all its series for any selector.
type scrapedSeries struct {
	promstorage.Querier
	series []prom.Series
}

type scrapedSet struct {
	promstorage.SeriesSet
	rest    []prom.Series
	current prom.Series
}

func (s *scrapedSet) At() promstorage.Series { return prom.NewStorageSeries(s.current) }

func (s *scrapedSet) Next() bool {
	if len(s.rest) == 0 {
		return false
	}
	s.current, s.rest = s.rest[0], s.rest[1:]
	return true
}

func (p *scrapedSeries) Select(_ context.Context, _ bool, _ *promstorage.SelectHints, matchers ...*labels.Matcher) promstorage.SeriesSet {
	selected := slices.DeleteFunc(slices.Clone(p.series), func(s prom.Series) bool {
		return slices.ContainsFunc(matchers, func(m *labels.Matcher) bool { return !m.Matches(s.Metric.Get(m.Name)) })
	})
	return &scrapedSet{SeriesSet: promstorage.EmptySeriesSet(), rest: selected}
}

func (p *scrapedSeries) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	seconds := func(name string) time.Duration {
		n, _ := strconv.ParseFloat(r.FormValue(name), 64)
		return time.Duration(n) * time.Second
	}
	at := func(name string) time.Time { return time.Unix(0, 0).Add(seconds(name)) }
	engine := prom.NewEngine(prom.EngineOpts{Parser: parser.NewParser(parser.Options{}), MaxSamples: 1e7, Timeout: time.Hour})
	store := promstorage.QueryableFunc(func(int64, int64) (promstorage.Querier, error) { return p, nil })

	var q prom.Query
	var err error
	switch strings.TrimPrefix(r.URL.Path, "/api/v1/") {
	case "query":
		q, err = engine.NewInstantQuery(r.Context(), store, nil, r.FormValue("query"), at("time"))
	case "query_range":
		q, err = engine.NewRangeQuery(r.Context(), store, nil, r.FormValue("query"), at("start"), at("end"), seconds("step"))
	case "series":
		list, _ := json.Marshal(lists.Map(p.series, func(s prom.Series) labels.Labels { return s.Metric }))
		fmt.Fprintf(w, `{"status":"success","data":%s}`, list)
		return
	default:
		fmt.Fprint(w, `{"status":"success"}`)
		return
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	res := q.Exec(r.Context())
	result, err := json.Marshal(res.Value)
	if res.Err != nil || err != nil {
		http.Error(w, fmt.Sprint(res.Err, err), http.StatusInternalServerError)
		return
	}
	fmt.Fprintf(w, `{"status":"success","data":{"resultType":%q,"result":%s}}`, res.Value.Type(), result)
}

// The cluster lacks the last half hour of three nodes. A gateway fills that time from the upstream, except for each
// deleted node: also if its delete follows a survey, or is no longer the newest.
func TestGateway_DeletedSeriesIsNotFilledFromTheUpstream(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c, now := startCluster(t, 1), time.Now().Unix()
		nodes := []string{"first", "second", "kept"}
		scraped := &scrapedSeries{Querier: promstorage.NoopQuerier()}
		for _, node := range nodes {
			addAt(t, c, `lat{job="shop"}`, node, now-1800, 1)
			s := prom.Series{Metric: labels.FromStrings("__name__", "lat_count", "job", "shop", "instance", node)}
			for at := now - 1800; at < now; at += 15 {
				s.Floats = append(s.Floats, prom.FPoint{T: at * 1000, F: float64(100 * (at - now + 1800))})
			}
			scraped.series = append(scraped.series, s)
		}
		gateway := dial(t, startGateway(t, func(o *server.GatewayOptions) {
			o.Upstream = upstream.Config{URL: "http://" + serveInBubble(t, scraped.ServeHTTP), Dial: memnet.Shared.DialContext}
		}, c).Addr())

		wantFilled := func(want ...string) {
			t.Helper()
			for _, node := range nodes {
				path := instantQuery(fmt.Sprintf(`round(sum(rate(lat_count{instance=%q}[1m])))`, node)) + fmt.Sprint("&time=", now-300)
				status, body := gateway.get(path)
				if status != http.StatusOK || strings.Contains(body, `"100"`) != slices.Contains(want, node) {
					t.Errorf("rate of %s = %d %s, want the upstream's 100 only for %v", node, status, body, want)
				}
			}
		}

		wantFilled(nodes...)
		for i, node := range nodes[:2] {
			if _, err := c.Client().Delete(t.Context(), client.Deletion{Metric: "lat{*}", Nodes: []string{node}}); err != nil {
				t.Fatal(err)
			}
			wantFilled(nodes[i+1:]...)
		}
	})
}
