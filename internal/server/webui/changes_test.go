package webui

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestChangesPage_RejectsInvalidParameters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, get := serveUI(t)
		for parameter, want := range map[string]string{
			"last=soon": "last: ", "last=all": "last: ", "top=0": "top: ", "top=51": "top: ", "top=x": "top: ",
			"tz=Tokyo": "tz: ", "read=x": "read: ", "names=a{<blink>}": "expected a label name",
		} {
			target := "/changes?" + parameter
			wantPage(t, get, target, want, `data-refresh="0"`)
			if status, _ := get(target); status != http.StatusBadRequest {
				t.Errorf("GET %s = %d, want 400", target, status)
			}
		}
	})
}

func TestChangesQuery_SplitsNamesOutsideBraces(t *testing.T) {
	want := []string{"a*", `b{x="}, \"", y!="1"}`, "{z=~\"a b\"}", "c"}
	q, err := parseChangesQuery(url.Values{"last": {"1h"}, "names": {strings.Join(want, ", ")}})
	if err != nil || !slices.Equal(q.Names, want) {
		t.Errorf("names = %q, %v; want %q", q.Names, err, want)
	}
}

// slowListingSource takes some time to list the names.
type slowListingSource struct {
	query.Source
	cost time.Duration
}

func (s *slowListingSource) Open(context.Context, query.Request) query.Source { return s }

func (s *slowListingSource) Names(ctx context.Context, _ storage.Filter) (map[string][]string, error) {
	time.Sleep(s.cost)
	return nil, ctx.Err()
}

func TestChangesPage_RefreshesRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := new(slowListingSource)
		node, get := serveUI(t, func(ui *UI) {
			source.Source = ui.Sources.(query.Source)
			ui.Sources = source
		})
		nodetest.Add(t, node, "m", "n", 1)

		wantPage(t, get, "/changes", `data-refresh="60"`, "!<ol>")
		source.cost = 10 * time.Second
		wantPage(t, get, "/changes", `data-refresh="200"`)
		source.cost = 2 * pageTimeout
		wantPage(t, get, "/changes", `data-refresh="600"`, "Enter a pattern of names")
	})
}

// leaderlessSource waits long for a leader, and then reads local data.
type leaderlessSource struct{ query.Source }

func (s leaderlessSource) Open(context.Context, query.Request) query.Source { return s }

func (leaderlessSource) CatchUp(context.Context, string, *time.Location) (query.Staleness, error) {
	time.Sleep(5 * time.Second)
	return query.Staleness{Cause: "no leader"}, nil
}

func TestChangesPage_RefreshesSoonInAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, get := serveUI(t, func(ui *UI) { ui.Sources = leaderlessSource{ui.Sources.(query.Source)} })
		wantPage(t, get, "/changes?top=4", "no leader", `data-refresh="10"`)
	})
}

func TestChangeRow_LinksToTheWindowsOfTheChange(t *testing.T) {
	now := time.Date(2000, 1, 2, 0, 30, 0, 0, time.UTC)
	minutes := func(from, to int64) window.Period {
		return window.Period{Span: window.Span{From: now.Unix() + 60*from, To: now.Unix() + 60*to}}
	}
	c := window.MetricChange{
		Name: "lat", Metric: "lat{*}", Change: window.Slower, Q: 0.99,
		Before: minutes(-60, -41), After: minutes(-40, -10), HasEnded: true,
	}

	row := newChangeRow(c, url.Values{"tz": {"UTC"}}, now)
	const want = "./explain?base_from=2000-01-01T23:30:00Z&base_to=2000-01-01T23:49:00Z" +
		"&from=2000-01-01T23:50:00Z&graph=p99&metric=lat{*}&quantile=0.99&to=2000-01-02T00:20:00Z&tz=UTC"
	if got, _ := url.QueryUnescape(row.ExplainLink); got != want {
		t.Errorf("link = %s, want %s", got, want)
	}
	if want := "Jan 1 23:50 to 00:20, ended"; row.When != want || row.IsOngoing {
		t.Errorf("time = %q, ongoing: %v, want %q", row.When, row.IsOngoing, want)
	}
}

func TestChangesPage_ListsDisruptionsFirstAndFoldsFalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		for minute := range 20 {
			time.Sleep(time.Minute)
			values := map[string]int64{`a_ms{job="dead"}`: 5, `b_ms{code="200"}`: 900, "fall_ms": 900, "rise_ms": 5}
			if minute >= 12 {
				values = map[string]int64{`b_ms{code="503"}`: 1, "fall_ms": 300, "rise_ms": 10}
			}
			for metric, value := range values {
				for range 5 {
					nodetest.Add(t, node, metric, "n", value)
				}
			}
		}

		// Folded changes do not take the rows.
		body := wantPage(t, get, "/changes?top=2", "<strong>stopped</strong><small>since ", "<strong>failing</strong>", "0 % → 100 %",
			"As a result: ", "by=code", "graph=rate", "Ordinary falls: ", "2 times slower", "!Show ")
		if rows, trends := strings.Count(body, "</li>"), strings.Count(body, `class="spark"`); rows != 3 || trends != 3 {
			t.Errorf("the page has %d rows and %d sparklines, want 3 of each", rows, trends)
		}
		if strings.Index(body, "rise_ms") < strings.Index(body, "b_ms") {
			t.Error("the page lists a rise before a disruption")
		}
		wantPage(t, get, "/changes?top=1", "<strong>stopped</strong>", "2 times slower", "!<strong>failing", "Show 1 more")
	})
}
