package webui

import (
	"context"
	"fmt"
	"html"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/storage"
)

func TestOverview_ListsNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		for _, m := range []string{`lat{route="/a"}`, `lat{route="/a"}`, `lat{route="/ab"}`, `lat{route="/c"}`, `age{of="x"}`} {
			nodetest.Add(t, node, m, "n", 1)
		}
		row := regexp.MustCompile(`class="name"><a [^>]*>([^<]*)</a></td>.*</svg></td><td class="n">(?:<a [^>]*>)?(\d+)(?:</a>)?</td><td class="n">(\d+)`)
		f := func(target, want, wantLink string) {
			t.Helper()
			_, body := get(target)
			var rows []string
			for _, m := range row.FindAllStringSubmatch(body, -1) {
				rows = append(rows, strings.ReplaceAll(strings.Join(m[1:], " "), "&#34;", ""))
			}
			if got := strings.Join(rows, "; "); got != want || !strings.Contains(body, `href="`+wantLink+`"`) {
				t.Errorf("GET %s lists %q, want %q and a link to %s in %s", target, got, want, wantLink, body)
			}
		}
		f("/", "age{of=x} 1 1; lat 3 4", "./metric?metric=lat")
		f("/?sort=sets", "lat 3 4; age{of=x} 1 1", "./?name=lat&amp;sort=sets")
		f("/?q=/a", "lat{route=/a} 1 2; lat{route=/ab} 1 1", "./metric?metric=lat%7Broute%3D%22%2Fa%22%7D")
		f("/?q=l+/c", "lat{route=/c} 1 1", "./metric?metric=lat%7Broute%3D%22%2Fc%22%7D")
		f("/?q=LAT", "lat 3 4", "./?name=lat&amp;q=LAT")
		f("/?q=/a&name=lat&sort=-values", "lat{route=/ab} 1 1; lat{route=/a} 1 2", "./?q=%2Fa&amp;sort=-values")
		f(`/?q=lat{route!="/a"}`, "lat{route=/ab} 1 1; lat{route=/c} 1 1", "./metric?metric=lat%7Broute%3D%22%2Fc%22%7D")
	})
}

// manyLabelSetsReader is a Source with a given number of label sets of one name, each with one
// value.
type manyLabelSetsReader struct {
	query.Source
	sets int
}

func (r manyLabelSetsReader) SearchMetrics(_ context.Context, _ query.Search, limit int) ([]query.MetricInfo, map[string]int, error) {
	if limit == 0 {
		limit = r.sets
	}
	list := make([]query.MetricInfo, limit)
	for i := range list {
		list[i] = query.MetricInfo{MetricInfo: storage.MetricInfo{Metric: `lat{a="b"}`, Count: 1}}
	}
	return list, map[string]int{"lat": r.sets}, nil
}

func TestOverview_ListsMatchingNamesBeforeLabelSets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		for i := range maxPageMetrics + 1 {
			nodetest.Add(t, node, fmt.Sprintf(`api_ms{route="/pay/%03d"}`, i), "n", int64(i))
		}
		nodetest.Add(t, node, `payment_ms{by="card"}`, "n", 10)
		nodetest.Add(t, node, `payment_ms{by="cash"}`, "n", 30)

		wantPage(t, get, "/?q=pay", `>payment_ms</a></td><td class="n">20 ms<`, `"/pay/007"}</a></td><td class="n">7 ms<`, ">2 more;")
		wantPage(t, get, "/?q=pay&sort=median", `"/pay/200"}</a></td><td class="n">200 ms<`, ">2 more;")
	})
}

// The figures and the link of a label set's row leave out the label sets that differ only in resource labels.
func TestOverview_RowSelectsOnlyItsLabelSet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		metrics := []string{`lat`, `lat{job="a"}`, `lat{__res_job="a"}`, `lat{__res_job="a",__res_zone="z"}`}
		for i, m := range metrics {
			nodetest.Add(t, node, m, "n", int64(1)<<i)
		}

		_, body := get("/?name=lat")
		rows := regexp.MustCompile(`class="name"><a href="\.([^"]*)">[^<]*</a></td><td class="n">([^<]*)`).FindAllStringSubmatch(body, -1)
		var medians []string
		for _, row := range rows {
			medians = append(medians, row[2])
			wantPage(t, get, html.UnescapeString(row[1]), "1 value of 1 node", "between "+row[2]+" and")
		}
		slices.Sort(medians)
		if !slices.Equal(medians, []string{"1", "2", "4", "8"}) {
			t.Errorf("medians of %q = %q, want 1, 2, 4 and 8", metrics, medians)
		}
	})
}

func TestFindMetrics_SumsAllLabelSetsOrNone(t *testing.T) {
	f := func(sets int, order string, want uint64) {
		t.Helper()
		ui := &UI{Reader: manyLabelSetsReader{sets: sets}}
		rows, total, err := ui.findMetrics(t.Context(), "", "", order, new(omittedNames))
		if err != nil || total != 1 || len(rows) != 1 || rows[0].Metric != "lat" || rows[0].labelSetCount != sets || rows[0].Count != want {
			t.Errorf("findMetrics of %d label sets by %q = %v, %d, %v, want one row with %d values", sets, order, rows, total, err, want)
		}
	}
	f(maxSummedMetrics, "", maxSummedMetrics)
	f(maxSummedMetrics+1, "", 0)
	f(maxSummedMetrics+1, "values", maxSummedMetrics+1)
}
