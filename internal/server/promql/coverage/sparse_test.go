package coverage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
)

func TestSampleSparsely_SizesItsCalls(t *testing.T) {
	const from, until, step = 1000, 5000, 100
	termPattern := regexp.MustCompile(`label_replace\(offset_(\d+)_*, "dmt_term", "(\d+)"`)

	// The upstream has one series, whose value is its time, and rejects calls with more than maxTerms.
	f := func(termBytes, maxTerms, wantCalls int) {
		t.Helper()
		calls := 0
		p := &prober{call: func(_ context.Context, _ string, form url.Values) (json.RawMessage, error) {
			calls++
			terms := termPattern.FindAllStringSubmatch(form.Get("query"), -1)
			if len(terms) > maxTerms {
				return nil, ErrTooLarge
			}

			at, _ := strconv.Atoi(form.Get("time"))
			results := []string{fmt.Sprintf(`{"metric":{"dmt_proof":"time"},"value":[%d,"%[1]d"]}`, at)}
			for _, term := range terms {
				offset, _ := strconv.Atoi(term[1])
				results = append(results, fmt.Sprintf(`{"metric":{"job":"j","dmt_term":%q},"value":[%d,"%d"]}`, term[2], at, at-offset))
			}
			return json.RawMessage(`{"result":[` + strings.Join(results, ",") + "]}"), nil
		}}
		term := func(offset int64) string { return fmt.Sprint("offset_", offset, strings.Repeat("_", termBytes)) }

		list, err := p.sampleSparsely(t.Context(), term, from, until, step, 1)
		if maxTerms == 0 {
			if !errors.Is(err, ErrTooLarge) || calls != wantCalls {
				t.Errorf("sampleSparsely = %v after %d calls, want %v after %d", err, calls, ErrTooLarge, wantCalls)
			}
			return
		}
		if err != nil || len(list) != 1 || len(list[0].Values) != 41 || calls != wantCalls {
			t.Fatalf("sampleSparsely = %v, %v after %d calls; want a series of 41 points after %d", list, err, calls, wantCalls)
		}
		for i, point := range list[0].Values {
			if want := int64(from + i*step); point.Timestamp.Unix() != want || int64(point.Value) != want {
				t.Errorf("point %d is %v, want the time and value %d", i, point, want)
			}
		}
	}

	f(0, 100, 2)
	f(maxExpressionBytes/5, 100, 11)
	f(maxExpressionBytes, 100, 41)
	f(0, 10, 42)
	f(0, 0, 1)
}

func TestSampleSparsely_LimitsTheSeries(t *testing.T) {
	p := &prober{call: fixedAPI(`{"result":[{"metric":{"job":"a","dmt_term":"0"}},{"metric":{"job":"b","dmt_term":"0"}}]}`, "", "")}
	term := func(int64) string { return "x" }
	if _, err := p.sampleSparsely(t.Context(), term, 100, 200, 100, 1); !errors.Is(err, ErrTooLarge) {
		t.Errorf("sampleSparsely of two series with the limit 1 = %v, want %v", err, ErrTooLarge)
	}
}

func TestTakeSurvey_AsksOnlyPrometheusForLongRanges(t *testing.T) {
	f := func(config, wantPath string) {
		t.Helper()
		healthy := fixedAPI("{}", "[]", fmt.Sprintf(`{"yaml":%q}`, config))
		api := func(ctx context.Context, path string, form url.Values) (json.RawMessage, error) {
			if strings.Contains(form.Get("query"), "timestamp") && path != wantPath {
				t.Errorf("with the configuration %q, the survey calls %s, want %s", config, path, wantPath)
			}
			return healthy(ctx, path, form)
		}
		c := NewCache(oneSeries{"a"}, api, remotewrite.Options{})
		defer c.Close()

		if _, err := c.takeSurvey(entryKey{Name{"x", "x"}, levels[3]}, nil, time.Unix(testSpan.To, 0), false, nil); err != nil {
			t.Fatal(err)
		}
	}

	f("global: {scrape_interval: 1m, evaluation_interval: 1m}", "query_range")
	f("global: {scrape_interval: 1m}", "query")
	f("", "query")
}

func TestTakeSurvey_TriesARangeFirstIfThatIsFaster(t *testing.T) {
	f := func(l level, rangeErr error, want ...string) {
		t.Helper()
		var paths []string
		healthy := fixedAPI("{}", "[]", "{}")
		api := func(ctx context.Context, path string, form url.Values) (json.RawMessage, error) {
			if strings.Contains(form.Get("query"), "timestamp") {
				paths = append(paths, path)
			}
			if path == "query_range" && rangeErr != nil {
				return nil, rangeErr
			}
			return healthy(ctx, path, form)
		}
		c := NewCache(oneSeries{"a"}, api, remotewrite.Options{})
		defer c.Close()

		_, err := c.takeSurvey(entryKey{Name{"x", "x"}, l}, nil, time.Unix(testSpan.To, 0), false, nil)
		if got := slices.Compact(paths); err != nil || !slices.Equal(got, want) {
			t.Errorf("a survey in steps of %d s calls %v with the error %v, want %v", l.stepSeconds, got, err, want)
		}
	}

	f(levels[2], nil, "query_range")
	f(levels[2], ErrTooLarge, "query_range", "query")
	f(levels[3], nil, "query")
}
