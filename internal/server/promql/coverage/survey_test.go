package coverage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// The tests of package promql compare a real store with Prometheus' engine.

var testSpan = window.Span{From: 9000, To: 10_000}

// oneSeries is a store whose only series is live in testSpan.
type oneSeries struct{ node string }

func (oneSeries) LabelNames(context.Context, storage.Filter) ([]string, error) { return nil, nil }
func (oneSeries) FirstValue(context.Context, storage.Filter) (int64, error) {
	return testSpan.From, nil
}
func (oneSeries) Exclusions(context.Context, string) ([]storage.Ruling, error) { return nil, nil }

func (oneSeries) EachDelete(context.Context, string, window.Span, func(storage.Deletion)) error {
	return nil
}
func (oneSeries) KeptFromOf(string) int64 { return window.MinTime }

func (s oneSeries) LiveGroups(context.Context, storage.Filter, []string, bool) ([]storage.LiveGroup, error) {
	return []storage.LiveGroup{{Node: s.node, Spans: []window.Span{testSpan}}}, nil
}

func (oneSeries) LiveUntil(context.Context, storage.Filter, int64) (map[string]int64, error) {
	return nil, nil
}

func fixedAPI(samples, series, config string) API {
	return func(_ context.Context, path string, _ url.Values) (json.RawMessage, error) {
		dataByPath := map[string]string{"query": samples, "query_range": samples, "series": series, "status/config": config}
		return json.RawMessage(dataByPath[path]), nil
	}
}

func TestCache_EvictsTheLeastRecentlyUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewCache(oneSeries{strings.Repeat("n", maxCacheBytes/10)}, fixedAPI("{}", "[]", "{}"), remotewrite.Options{})
		defer c.Close()
		for i := range int64(20) {
			for _, name := range []string{"busy", fmt.Sprint("x", i)} {
				req := Request{Name: Name{name, name}, Filter: storage.Filter{Span: testSpan}, Now: time.Unix(testSpan.To+i, 0)}
				if _, err := c.Compare(t.Context(), req); err != nil {
					t.Fatal(err)
				}
			}
		}
		busy := c.entries[entryKey{Name{"busy", "busy"}, levels[0]}]
		if len(c.entries) >= 10 || busy == nil || busy.triedAt.Unix() != testSpan.To {
			t.Errorf("the cache has %d entries of %d bytes, want under 10 with the first survey of busy", len(c.entries), c.sizeBytes)
		}
	})
}

func TestReadConfig_CachesAFailure(t *testing.T) {
	calls := 0
	config := ""
	p := &prober{call: func(context.Context, string, url.Values) (json.RawMessage, error) {
		calls++
		return json.RawMessage(config), nil
	}}
	f := func(at time.Duration, wantCalls int, wantRegion string) {
		t.Helper()
		got := p.readConfig(t.Context(), time.Unix(0, 0).Add(at)).ExternalLabels
		if calls != wantCalls || got["region"] != wantRegion {
			t.Errorf("readConfig at %v = %v after %d calls, want the region %q after %d", at, got, calls, wantRegion, wantCalls)
		}
	}

	f(0, 1, "")
	config = `{"yaml":"global: {external_labels: {region: eu}}"}`
	f(configTTL-time.Second, 1, "")
	f(configTTL, 2, "eu")
	config = ""
	f(2*configTTL, 3, "eu")
	f(2*configTTL+time.Second, 3, "eu")
}

func TestTakeSurvey_StopsAtTheFirstError(t *testing.T) {
	errDown := errors.New("down")
	hasFailed := false
	healthy := fixedAPI("{}", `[{"instance":"short-lived"}]`, "{}")
	api := func(ctx context.Context, path string, form url.Values) (json.RawMessage, error) {
		if hasFailed {
			t.Errorf("the survey calls %s with %v after an error", path, form)
		}
		if strings.HasPrefix(form.Get("query"), "count_over_time") {
			hasFailed = true
			return nil, errDown
		}
		return healthy(ctx, path, form)
	}
	c := NewCache(oneSeries{"a"}, api, remotewrite.Options{})
	defer c.Close()

	key := entryKey{Name{"x", "x"}, levels[0]}
	if _, err := c.takeSurvey(key, nil, time.Unix(testSpan.To, 0), false, nil); !errors.Is(err, errDown) {
		t.Errorf("takeSurvey = %v, want %v", err, errDown)
	}
}

func TestCache_SurveysAgainSoonAfterAHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isBack atomic.Bool
		healthy := fixedAPI("{}", "[]", "{}")
		api := func(ctx context.Context, path string, form url.Values) (json.RawMessage, error) {
			if isBack.Load() {
				return healthy(ctx, path, form)
			}
			time.Sleep(time.Second)
			return nil, ErrHanging
		}
		c := NewCache(oneSeries{"a"}, api, remotewrite.Options{})
		defer c.Close()

		req := Request{Name: Name{"x", "x"}, Filter: storage.Filter{Span: testSpan}, Now: time.Unix(testSpan.To, 0)}
		for _, want := range []error{ErrHanging, nil} {
			r, err := c.Compare(t.Context(), req)
			if err != nil || !errors.Is(r.Err, want) {
				t.Errorf("Compare = %+v, %v; want a report with the error %v", r, err, want)
			}
			isBack.Store(true)
			req.Now = req.Now.Add(minAge)
		}
	})
}

func FuzzCompare(f *testing.F) {
	f.Add(`{"result":[{"metric":{"instance":"a","job":"j"},"values":[[9670,"3.5"],[9970,"NaN"]]}]}`,
		`[{"instance":"b"}]`, `{"yaml":"global: {external_labels: {a: b}}"}`)
	f.Fuzz(func(t *testing.T, samples, series, config string) {
		c := NewCache(oneSeries{"a"}, fixedAPI(samples, series, config), remotewrite.Options{})
		defer c.Close()
		r, err := c.Compare(t.Context(), Request{Name: Name{"x", "x"}, Filter: storage.Filter{Span: testSpan}, Now: time.Unix(testSpan.To, 0)})
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range append(r.Missing, r.Own...) {
			if s.Intersect(testSpan) != s {
				t.Errorf("the report has the span %v, want only spans within %v", s, testSpan)
			}
		}
	})
}
