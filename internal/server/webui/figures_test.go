package webui

import (
	"context"
	"errors"
	"fmt"
	"html"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/window"
)

var (
	rowPattern = regexp.MustCompile(`<tr><td class="name">.*</tr>`)
	tagPattern = regexp.MustCompile(`<[^>]*>`)
)

// tableRows returns the first cells of each row that begins with a name, as text.
func tableRows(page string, cells int) (rows []string) {
	for _, row := range rowPattern.FindAllString(page, -1) {
		texts := strings.Split(row, "</td>")[:cells]
		rows = append(rows, html.UnescapeString(tagPattern.ReplaceAllString(strings.Join(texts, " | "), "")))
	}
	return rows
}

// wantPage checks that a page has all texts. A text that begins with "!" must be absent.
func wantPage(t *testing.T, get pageGetter, target string, texts ...string) string {
	t.Helper()
	_, body := get(target)
	for _, text := range texts {
		text, isUnwanted := strings.CutPrefix(text, "!")
		if strings.Contains(html.UnescapeString(body), text) == isUnwanted {
			_, content, _ := strings.Cut(body, "<main")
			t.Errorf("GET %s has %q: %v, want %v, in\n%s", target, text, isUnwanted, !isUnwanted, content)
		}
	}
	return body
}

// hookedSource calls a hook before each query, which fails with the hook's error.
type hookedSource struct {
	query.Source
	hook func(context.Context, window.Query) error
}

func (s *hookedSource) Open(context.Context, query.Request) query.Source { return s }

func (s *hookedSource) Query(ctx context.Context, q window.Query, now time.Time) (window.Answer, error) {
	if err := s.hook(ctx, q); err != nil {
		return window.Answer{}, err
	}
	return s.Source.Query(ctx, q, now)
}

func withQueryHook(hook func(context.Context, window.Query) error) func(*UI) {
	return func(ui *UI) { ui.Sources = &hookedSource{ui.Sources.(query.Source), hook} }
}

func TestOverview_ShowsAndSortsFigures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, "c_bytes", "n", 9e12)
		time.Sleep(time.Minute)

		for metric, value := range map[string]int64{
			`a_us{x="1"}`: 900, `a_us{x="2"}`: 900, `a_us{x="3"}`: 5_000_000, `b{__res_unit="s"}`: 2,
			`mixed{__res_unit="s"}`: 1, `mixed{__res_unit="ms"}`: 1,
		} {
			nodetest.Add(t, node, metric, "n", value)
		}

		f := func(target string, cells int, want ...string) {
			t.Helper()
			rows := tableRows(wantPage(t, get, target), cells)
			if got, want := strings.Join(rows, "; "), strings.Join(want, "; "); got != want {
				t.Errorf("GET %s lists %s, want %s", target, got, want)
			}
		}
		const b = `b{unit="s"}`
		f("/", 2, "a_us | 902 µs", b+" | 2 s", "c_bytes | 9 TB", "mixed | mixed units")
		f("/?q=a_us", 4, "a_us | 902 µs | 4.9 s | 0.0429 /s") // three values in 70 s
		f("/?name=a_us&sort=median", 2, `a_us{x="3"} | 5 s`, `a_us{x="1"} | 900 µs`, `a_us{x="2"} | 900 µs`)
		f("/?sort=median", 1, b, "a_us", "c_bytes", "mixed")
		f("/?sort=p99", 1, "a_us", b, "c_bytes", "mixed")
		f("/?sort=-rate", 1, "c_bytes", b, "a_us", "mixed")
	})
}

// shiftedSource has a clock that is ahead by an offset.
type shiftedSource struct {
	query.Source
	offset time.Duration
}

func (s shiftedSource) Open(context.Context, query.Request) query.Source { return s }

func (s shiftedSource) Now() time.Time { return s.Source.Now().Add(s.offset) }

func TestOverview_MarksIdleNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t, func(ui *UI) { ui.Sources = shiftedSource{ui.Sources.(query.Source), 2 * time.Hour} })
		nodetest.Add(t, node, "idle", "n", 1)

		wantPage(t, get, "/", idleText, `!class="spark"`)
	})
}

func TestOverview_RanksAllRowsOrSaysSo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var queries int
		var cost time.Duration
		node, get := serveUI(t, withQueryHook(func(ctx context.Context, _ window.Query) error {
			queries++
			select {
			case <-time.After(cost):
			case <-ctx.Done():
			}
			return ctx.Err()
		}))
		for i := range maxPageMetrics + 1 {
			nodetest.Add(t, node, fmt.Sprintf("m%03d", i), "n", int64(i))
		}

		wantPage(t, get, "/", "!no time", "!data-incomplete")
		if queries != 2*maxPageMetrics {
			t.Errorf("the first page made %d queries, want two for each listed row", queries)
		}

		cost = 7 * time.Millisecond
		wantPage(t, get, "/", "no time for the figures of 190 of these rows", "data-incomplete", `"./?figures=all"`)
		wantPage(t, get, "/?figures=all", "!no time", "!figures=")
		wantPage(t, get, "/?sort=p99&figures=quick", "leaves out 191 of 201 rows", "data-incomplete")
		if rows := tableRows(wantPage(t, get, "/?sort=p99", "!leaves out"), 1); rows[0] != "m200" {
			t.Errorf("the first row by p99 is %s, want m200, which is not among the first by name", rows[0])
		}

		cost = time.Hour
		wantPage(t, get, "/?sort=p99", "leaves out 201 of 201 rows", "!data-incomplete")
	})
}

func TestOverview_SurvivesTheErrorOfOneRow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		code := connect.CodeInvalidArgument
		node, get := serveUI(t, withQueryHook(func(_ context.Context, q window.Query) error {
			if q.Metric == "a" {
				return connect.NewError(code, errors.New("too large"))
			}
			return nil
		}))
		nodetest.Add(t, node, "a", "n", 1)
		nodetest.Add(t, node, "b_ms", "n", 7)

		wantPage(t, get, "/", "too large", "7 ms")
		code = connect.CodeUnauthenticated
		wantPage(t, get, "/", "!b_ms")
	})
}

// tierlessSource cannot tell its tiers, which all figures need.
type tierlessSource struct{ query.Source }

func (s tierlessSource) Open(context.Context, query.Request) query.Source { return s }

func (tierlessSource) Tiers() (window.Tiers, error) {
	return nil, connect.NewError(connect.CodeResourceExhausted, errors.New("too many queries"))
}

func TestOverview_TellsAnErrorFromALackOfTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t, func(ui *UI) { ui.Sources = tierlessSource{ui.Sources.(query.Source)} })
		nodetest.Add(t, node, "a", "n", 1)

		wantPage(t, get, "/", "too many queries", "!no time", "!data-incomplete")
	})
}
