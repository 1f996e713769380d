package webui

import (
	"context"
	"errors"
	"fmt"
	"html"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// nodeTable returns the texts of the cells in the table of nodes, beginning with its header.
func nodeTable(page string) (rows [][]string) {
	_, table, _ := strings.Cut(page, `id="nodes"`)
	table, _, _ = strings.Cut(table, "</table>")
	table = strings.NewReplacer("</td>", "|", "</th>", "|", "\u00a0", " ").Replace(table)

	for _, row := range strings.Split(table, "<tr>")[1:] {
		cells := strings.Split(html.UnescapeString(tagPattern.ReplaceAllString(row, "")), "|")
		rows = append(rows, cells[:len(cells)-1])
	}
	return rows
}

func TestNodes_AreRankedByTheGraph(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		add := func(name string, values ...int64) {
			for _, v := range values {
				nodetest.Add(t, node, "lat", name, v)
			}
		}
		for i := range maxNodeRows {
			add(fmt.Sprint("healthy-", i), int64(10+i))
		}
		add("busy", 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1)
		add("slow", 200)
		add("tail", 9, 9, 9, 9, 909)

		f := func(parameters, wantNode, wantColumn, wantCell string) {
			t.Helper()
			rows := nodeTable(wantPage(t, get, "/metric?metric=lat&"+parameters))
			if len(rows) != 1+maxNodeRows || len(rows[0]) != len(rows[1]) {
				t.Fatalf("nodes with %q = %q, want a header and %d rows of its length", parameters, rows, maxNodeRows)
			}

			column := slices.Index(rows[0], wantColumn)
			if column < 0 || rows[1][0] != wantNode || !strings.HasPrefix(rows[1][column], wantCell) {
				t.Errorf("nodes with %q begin with %q, want %s with %s in the column %q", parameters, rows[:2], wantNode, wantCell, wantColumn)
			}
		}
		f("", "slow", "Node median ↓", "200")
		f("graph=p90", "tail", "Node p90 ↓", "549")
		f("graph=p99", "tail", "Node p99 ↓", "873")
		f("graph=p99.9", "tail", "Node p99.9 ↓", "905")
		f("graph=rate", "busy", "Values ↓", "12")
		f("p99=on", "tail", "Node p99 ↓", "873")
		f("by=node", "tail", "Node p99 ↓", "873")
		f("by=node&graph=median&p99=on", "slow", "Node median ↓", "200")

		f("graph=p99&sort=-quantile", "busy", "Node p99 ↑", "1")
		f("graph=p99&sort=shift", "busy", "Moves the median by ↓", "-")
		f("sort=quantile", "slow", "Node median ↓", "200")
		wantPage(t, get, "/metric?metric=lat&sort=-", "Moves the median by\u00a0↑")
		wantPage(t, get, "/metric?metric=lat&sort=node", `metric=lat">p99</a>`)
	})
}

func TestNodes_ShowTheirService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, `lat{job="<blink>"}`, "scraped*", 1)
		nodetest.Add(t, node, `lat{__res_job="shop/cart",job="cleanup"}`, "otlp", 1)
		nodetest.Add(t, node, `lat{__res_job="shop/cart",job="backup"}`, "otlp", 1)
		nodetest.Add(t, node, "lat", "plain", 1)
		for i := range 5 {
			nodetest.Add(t, node, fmt.Sprintf(`lat{job="j%d"}`, i), "host", 1)
		}

		f := func(selector string, want ...string) {
			t.Helper()
			_, body := get("/metric?sort=node&metric=" + selector)
			var got []string
			for _, row := range nodeTable(body) {
				got = append(got, row[0]+": "+row[1])
			}
			if !slices.Equal(got, want) || strings.Contains(body, "<blink>") {
				t.Errorf("nodes of %s = %q, want %q as text", selector, got, want)
			}
		}
		f("lat{*}", "Node ↓: Service", "host: j0, j1, j2, 2 more", "otlp: shop/cart", "plain: ", "scraped*: <blink>")
		f(`lat{job="j3"}`, "Node ↓: Service", "host: j3")
		f("lat{only}", "Node ↓: Values", "plain: 1")
	})
}

// detaillessSource fails the reads of the nodes' services and of the senders' cycle.
type detaillessSource struct{ query.Source }

func (s detaillessSource) Open(context.Context, query.Request) query.Source { return s }

func (s detaillessSource) Query(ctx context.Context, q window.Query, now time.Time) (window.Answer, error) {
	if slices.Contains(q.GroupBy, jobLabel) {
		return window.Answer{}, errors.New("no services")
	}
	return s.Source.Query(ctx, q, now)
}

func (detaillessSource) QueryNumbers(context.Context, storage.WindowsQuery, evaluate.Numbers) (storage.WindowsPart, error) {
	return storage.WindowsPart{}, errors.New("no cycle")
}

func TestMetric_NotesDetailsThatCannotBeRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ui *UI
		node, get := serveUI(t, func(served *UI) { ui = served })
		nodetest.Add(t, node, "lat", "missing", 1)
		time.Sleep(7 * time.Minute)
		nodetest.Add(t, node, "lat", "present", 1)

		const parameters = "?metric=lat&last=5m"
		wantPage(t, get, "/metric"+parameters, "!could not be read")

		ui.Sources = detaillessSource{ui.Sources.(query.Source)}
		page := wantPage(t, get, "/metric"+parameters, `id="picture"`, `id="nodes"`, "could not be read: no cycle")
		if n := strings.Count(page, "could not be read: no services"); n != 2 {
			t.Errorf("the page has %d notes on services, want one for each table of nodes", n)
		}
		wantPage(t, get, "/plot.svg"+parameters, "steps not fitted")
	})
}

func TestMetricPage_StatesTheMedianFirstAndNoInfiniteDistance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		for name, value := range map[string]int64{"a": 5, "b": 5, "c": 9} {
			nodetest.Add(t, node, "lat", name, value)
		}

		page := wantPage(t, get, "/metric?metric=lat", "!+Inf", `"Distance in MADs">-<`)
		above, _, _ := strings.Cut(page, "<figure")
		if want := "Median: 5 (certainly 5 to 5)"; !strings.Contains(tagPattern.ReplaceAllString(above, ""), want) {
			t.Errorf("the page lacks %q above its graph:\n%s", want, above)
		}
	})
}

// The slow node and its route come last by name. They differ from the others only between the median and the maximum.
func TestNodesAndGroups_BreakTiesByTheMean(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		add := func(name string, values ...int64) {
			for _, v := range values {
				nodetest.Add(t, node, fmt.Sprintf("lat{route=%q}", name), name, v)
			}
		}
		for i := range maxNodeRows {
			add(fmt.Sprint("healthy-", i), 5, 5, 5, 5, 5, 100, 100)
		}
		add("fast", 1, 1, 1, 1, 1, 100, 100) // the first outlier
		add("slow", 5, 5, 5, 5, 90, 100, 100)

		for _, graph := range []string{"median", "p99"} {
			page := wantPage(t, get, "/metric?metric=lat{*}&by=route&graph="+graph)
			if got := nodeTable(page)[1][0]; got != "slow" {
				t.Errorf("the first node by %s is %s, want slow", graph, got)
			}
			if got := tableRows(page, 1)[0]; got != `route="slow"` {
				t.Errorf("the first group by %s is %s, want slow", graph, got)
			}

			_, legend, _ := strings.Cut(page, `id="legend"`)
			if first, _, _ := strings.Cut(legend, "</li>"); !strings.Contains(first, "slow") {
				t.Errorf("the first line by %s is %s, want slow", graph, first)
			}
		}
	})
}

func TestQueryWithMeans_DoesWithoutBeyondTheLimit(t *testing.T) {
	stats, err := queryWithMeans(window.Query{}, func(q window.Query) (int, error) {
		if len(q.Stats) > 0 {
			return 1, evaluate.LimitError("group_by", evaluate.MaxEstimates, "estimates")
		}
		return 0, nil
	})
	if stats != 0 || err != nil {
		t.Errorf("queryWithMeans ends with %d statistics, %v, want none", stats, err)
	}
}
