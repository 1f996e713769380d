package server_test

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

func startWithStandardRetention(t *testing.T) *clustertest.Cluster {
	return startCluster(t, 1, clustertest.Options{Raft: raftfsm.Options{Tiers: window.StandardTiers()}})
}

// addBacklog adds a value whose time is known only to the hour. It works once for a cluster.
func addBacklog(t *testing.T, c *clustertest.Cluster, at int64) {
	t.Helper()
	e := entry(t, "lat", "late", 1)
	e.Start, e.WidthS = window.Hour.Floor(at), uint32(window.Hour)
	if _, err := c.Server(0).Ingest(t.Context(), ingestRequest(batchOf(1, 1, e))); err != nil {
		t.Fatal(err)
	}
}

func exceedsATenth(asked, covered window.Span) bool {
	return 10*(covered.Seconds()-asked.Outward(window.TenSeconds).Seconds()) > asked.Seconds()
}

func TestWidening_EveryReadCoversItsWindowOrWarns(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		r := rand.New(rand.NewPCG(testenv.Seed(t), 0))
		a, b := startWithStandardRetention(t), startWithStandardRetention(t)
		gateway := startGateway(t, nil, a, b)

		// The ages lie in every tier of nodes, and in four of the fleet.
		var spans []window.Span
		for _, hours := range []int64{4, 30, 3 * 24, 10 * 24, 20 * 24, 40 * 24, 100 * 24, 400 * 24} {
			from := time.Now().Unix() - hours*3600 + r.Int64N(3600)
			s := window.Span{From: from, To: from + 1 + r.Int64N(oneOf(r, 600, hours*60, hours*600))}
			spans = append(spans, s)
			addAt(t, a, "lat", "web-1", s.From, 1)
			addAt(t, a, "lat", "web-1", s.To-1, 2)
			addAt(t, b, "lat", "web-2", s.From, 3)
		}
		addBacklog(t, oneOf(r, a, b), oneOf(r, spans[:3]...).From)

		for _, address := range []string{a.Addr(0), gateway.Addr()} {
			log := new(strings.Builder)
			c, err := client.New([]string{address}, client.Options{HTTPClient: httpClient(t), Logger: slog.New(slog.NewTextHandler(log, nil))})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close(t.Context())

			reads := widenedReads{t, c, log, dial(t, address)}
			for _, s := range spans {
				reads.checkWindow(s)
				reads.checkSteps(s, r)
			}
		}
	})
}

// widenedReads makes every kind of read at a member or a gateway.
type widenedReads struct {
	t      *testing.T
	client *client.Client
	log    *strings.Builder // of the client
	http   *testClient
}

func (w widenedReads) mustSucceed(err error) {
	w.t.Helper()
	if err != nil && !errors.Is(err, client.ErrNoData) {
		w.t.Fatal(err)
	}
}

// checkWindow expects a warning with both spans if the window is too wide, and otherwise none.
func (w widenedReads) checkWindow(asked window.Span) {
	t, ctx := w.t, w.t.Context()
	f := func(kind string, covered window.Span, warnings []string, err error) {
		t.Helper()
		w.mustSucceed(err)
		text := strings.Join(warnings, "\n")
		warns := strings.Contains(text, "the window "+asked.String())
		if warns != exceedsATenth(asked, covered) || warns && !strings.Contains(text, "widened to "+covered.String()) {
			t.Errorf("%s of %v covers %v, with the warnings %.900q", kind, asked, covered, text)
		}
	}

	covered := make(map[string]window.Span)
	for kind, q := range map[string]window.Query{
		"fleet": {}, "by node": {ByNode: true}, "one node": {Nodes: []string{"web-1"}}, "exclusion": {Exclude: []string{"web-2"}},
		"votes": {Vote: window.PerNode}, "histogram by group": {Bins: 5, GroupBy: []string{"route"}},
	} {
		q.Metric, q.Span = "lat{*}", asked
		a, err := w.client.Query(ctx, q)
		f(kind, a.Span, a.Warnings, err)
		covered[kind] = a.Span
	}

	q := window.Query{Metric: "lat", Span: asked}
	for head, err := range w.client.QueryStream(ctx, window.Query{Metric: "lat", Span: asked, ByNode: true}) {
		f("stream", head.Span, head.Warnings, err)
		break
	}
	for u, err := range w.client.Watch(ctx, q, client.WatchOptions{}) {
		f("watch", u.Span, u.Warnings, err)
		break
	}
	o, err := w.client.Outliers(ctx, window.OutliersQuery{Query: q})
	f("outliers", o.Span, o.Warnings, err)
	e, err := w.client.Explain(ctx, window.ExplainQuery{Query: q})
	f("explanation", e.Current.Span, e.Warnings, err)
	_, page := w.http.get(fmt.Sprintf("/metric?metric=lat&from=%d&to=%d", asked.From, asked.To))
	f("page", covered["by node"], []string{page}, nil)

	// These reads state no span, or choose their own steps.
	wantText := func(kind string, covered window.Span, response any, want string) {
		t.Helper()
		if text := fmt.Sprint(response); exceedsATenth(asked, covered) && !strings.Contains(text, want) {
			t.Errorf("%s of %v covers %v, but lacks %q: %.900s", kind, asked, covered, want, text)
		}
	}
	exported, warnings := w.export(asked)
	wantText("export", exported, warnings, "was widened")
	changes, err := w.client.Changes(ctx, window.ChangesQuery{Span: asked})
	w.mustSucceed(err)
	wantText("search for changes", covered["fleet"], changes.Warnings, "was widened")
	_, picture := w.http.get(fmt.Sprintf("/plot.svg?metric=lat&from=%d&to=%d", asked.From, asked.To))
	wantText("picture", covered["fleet"], picture, "widened to")
	rounded := asked.Outward(window.TenSeconds)
	_, vector := w.http.get(instantQuery(fmt.Sprintf("histogram_quantile(0.5, sum(rate(lat[%ds] @ %d)))", rounded.Seconds(), rounded.To)))
	wantText("PromQL", covered["fleet"], vector, "wider buckets")
}

func (w widenedReads) export(asked window.Span) (covered window.Span, log string) {
	w.log.Reset()
	for rows, err := range w.client.Sketches(w.t.Context(), window.Query{Metric: "lat", Span: asked}) {
		w.mustSucceed(err)
		for _, row := range rows {
			covered = spanset.Enclosing(covered, window.Between(row.Start, row.Start.Add(row.Width)))
		}
	}
	return covered, w.log.String()
}

func (w widenedReads) checkSteps(asked window.Span, r *rand.Rand) {
	step := time.Duration(1+asked.Seconds()/1000+r.Int64N(100)) * 10 * time.Second
	for _, length := range []time.Duration{0, 2 * step} {
		a, err := w.client.Query(w.t.Context(), window.Query{Metric: "lat", Span: asked, ByNode: r.IntN(2) == 0, Step: step, Range: length})
		w.mustSucceed(err)
		for _, result := range a.Results {
			isTooWide := 10*result.Span.Seconds() > 11*int64(max(step, length)/time.Second)
			if isTooWide && !strings.Contains(fmt.Sprint(a.Warnings), "was widened") {
				w.t.Errorf("%v with the step %v and the range %v has a result of %v, but the warnings %q", asked, step, length, result.Span, a.Warnings)
			}
		}
	}
}

func TestWidening_NamesCauseAndRemedy(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startWithStandardRetention(t)
		today := window.Day.Floor(time.Now().Unix())
		minutes := func(daysAgo, from, to int64) window.Span {
			day := today - daysAgo*int64(window.Day)
			return window.Span{From: day + from*60, To: day + to*60}
		}
		for _, daysAgo := range []int64{3, 5, 40} {
			addAt(t, c, "lat", "web-1", minutes(daysAgo, 7, 14).From, 1)
			addAt(t, c, "lat", "web-2", minutes(daysAgo, 7, 14).From, 2)
		}
		addBacklog(t, c, minutes(1, 7, 14).From)
		member, deleted := dial(t, c.Addr(0)), minutes(5, 0, 60)
		if _, err := member.tracker().Delete(t.Context(), &dmtv1.DeleteRequest{
			Metric: "lat", Nodes: []string{"web-2"}, From: fmt.Sprint(deleted.From), To: fmt.Sprint(deleted.To), AllowCoarsening: true,
		}); err != nil {
			t.Fatal(err)
		}

		reader := c.Client()
		f := func(q window.Query, want string) {
			t.Helper()
			q.Metric = "lat"
			a, err := reader.Query(t.Context(), q)
			got := strings.Join(a.Warnings, "\n")
			if err != nil && !errors.Is(err, client.ErrNoData) || !strings.Contains(got, want) || want == "" && got != "" {
				t.Errorf("Query of %v has the warnings %q, %v; want %q", q.Span, got, err, want)
			}
		}
		incident := minutes(3, 7, 14)
		f(window.Query{Span: incident}, "")
		f(window.Query{Span: incident, ByNode: true}, "(20m), because the retention of nodes keeps that time only in wider buckets; "+
			"the fleet as a whole has finer data; a retention of at least node=4d for 1m and wider buckets would keep such windows")
		f(window.Query{Span: minutes(40, 7, 14)}, "of the fleet keeps that time only in wider buckets; a retention of at least fleet=41d for 1m")
		f(window.Query{Span: minutes(40, 7, 14), ByNode: true}, "wider buckets; a retention of at least node=41d fleet=41d for 1m")
		f(window.Query{Span: minutes(1, 7, 14)}, "(1h), because a client merged its backlog")
		f(window.Query{Span: minutes(5, 7, 14)}, "because a delete or quarantine")
		f(window.Query{Span: minutes(5, 7, 14), ByNode: true}, "wider buckets; a retention")

		f(window.Query{Span: minutes(3, 5, 105), ByNode: true}, "") // exactly a tenth
		f(window.Query{Span: minutes(3, 5, 104), ByNode: true}, "was widened")
		f(window.Query{Span: minutes(3, 7, 600), ByNode: true, Hours: []string{"00:00-00:10"}}, "(3m) was widened")
		f(window.Query{Span: minutes(3, 0, 60), ByNode: true, Step: time.Minute}, "(1m) of a step was widened")
		f(window.Query{Span: minutes(3, 0, 60), ByNode: true, Step: time.Hour, Range: time.Minute}, "(1m) of a step was widened")
		f(window.Query{ByNode: true, Step: time.Hour}, "")
		f(window.Query{Span: window.Last(365 * 24 * time.Hour), ByNode: true, Step: time.Hour}, "") // the wide steps have no values
		f(window.Query{ByNode: true, Period: "2025-06-01", Zone: window.ZoneOf(time.FixedZone("", 9*3600))}, "(1d) was moved")

		f(window.Query{Span: window.Last(5 * time.Second)}, "send interval")
		f(window.Query{Span: window.Last(time.Minute)}, "")
		wantPage(t, member, "/metric?metric=lat&last=5s", http.StatusOK, "send interval")

		changes, err := reader.Changes(t.Context(), window.ChangesQuery{Span: minutes(40, 7, 14)})
		if !strings.Contains(fmt.Sprint(changes.Warnings), "because the retention of the fleet") {
			t.Errorf("Changes has the warnings %q, %v; want that of the fleet's retention", changes.Warnings, err)
		}

		// A graph by node needs the warning above it, and not only above the last table.
		_, page := member.get(fmt.Sprintf("/metric?metric=lat&by=node&from=%d&to=%d", incident.From, incident.To))
		if above, below, _ := strings.Cut(page, "<figure"); !strings.Contains(above, "Warning: the window") || strings.Contains(below, "was widened") {
			t.Errorf("the page by node does not warn once, above its graph:\n%s", page)
		}

		reader = connectTo(t, startGateway(t, nil, c).Addr(), "")
		f(window.Query{Span: incident, ByNode: true}, "the fleet as a whole has finer data")
	})
}
