package query

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/explain"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// failingSource fails one kind of read of the name "b".
type failingSource struct {
	Source
	stepsErr, seriesErr error
	isEmptied           bool // its values are deleted after its steps were read

	examined []string
}

func (s *failingSource) QueryNumbers(ctx context.Context, q storage.WindowsQuery, n evaluate.Numbers) (storage.WindowsPart, error) {
	s.examined = append(s.examined, q.Name)
	if q.Name == "b" && s.stepsErr != nil {
		return storage.WindowsPart{}, s.stepsErr
	}
	return s.Source.QueryNumbers(ctx, q, n)
}

func (s *failingSource) QueryWindows(ctx context.Context, q storage.WindowsQuery, send func(storage.WindowsPart) error) error {
	if q.Name == "b" && s.isEmptied {
		q.Windows = q.Windows[1:]
	}
	return s.Source.QueryWindows(ctx, q, send)
}

func (s *failingSource) EachSeries(
	ctx context.Context, q window.Query, now time.Time, visit func(explain.Series) error,
) (window.Answer, error) {
	if q.Metric.Name() == "b" && s.seriesErr != nil {
		return window.Answer{}, s.seriesErr
	}
	return s.Source.EachSeries(ctx, q, now, visit)
}

func TestChanges_ContinuesOnlyAfterAnErrorOfOneName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, forwarder := nodetest.Open(t)
		reader := NewReader(node, forwarder, nodetest.NoOutcomes{}, func(window.Read, int, time.Duration) {})
		for _, value := range []int64{10, 10, 10, 10, 10, 10, 90, 90, 90} {
			time.Sleep(time.Minute)
			for _, name := range []string{"a", "b", "c"} {
				nodetest.Add(t, node, name, "n", value)
			}
		}

		f := func(s failingSource, wantNames []string, wantWarning string) {
			t.Helper()
			s.Source = reader
			got, err := Changes(t.Context(), &s, window.ChangesQuery{}, reader.Now(), ChangesOptions{})

			var names []string
			for _, c := range got.Changes {
				names = append(names, c.Name)
			}
			warning, _, _ := strings.Cut(strings.Join(got.Warnings, "\n"), ":")
			if err != nil || !slices.Equal(names, wantNames) || warning != wantWarning {
				t.Errorf("Changes = %q with the warnings %q, %v; want %q and %q", names, got.Warnings, err, wantNames, wantWarning)
			}
		}
		tooLarge := &window.InputError{Field: "metric", Reason: window.ReasonTooMany}
		f(failingSource{}, []string{"a", "b", "c"}, "")
		f(failingSource{stepsErr: tooLarge}, []string{"a", "c"}, "b was not examined")
		f(failingSource{stepsErr: window.ErrUnknownMetric}, []string{"a", "c"}, "")
		f(failingSource{stepsErr: storage.UnknownMetricError{AllQuarantined: true}}, []string{"a", "c"}, "b was not examined")
		f(failingSource{seriesErr: tooLarge}, []string{"a", "b", "c"}, "the labels of b were not searched")
		f(failingSource{isEmptied: true}, []string{"a", "c"}, "")

		broken := errors.New("broken")
		for _, s := range []*failingSource{{Source: reader, stepsErr: broken}, {Source: reader, seriesErr: broken}} {
			if _, err := Changes(t.Context(), s, window.ChangesQuery{}, reader.Now(), ChangesOptions{}); !errors.Is(err, broken) {
				t.Errorf("Changes = %v, want %v", err, broken)
			}
			if s.stepsErr != nil && slices.Contains(s.examined, "c") {
				t.Errorf("Changes read %q, want nothing after the error of b", s.examined)
			}
		}
	})
}

// limitedSource rejects reads by groups, and takes a second for each window of an explanation.
type limitedSource struct{ Source }

func (s limitedSource) QueryNumbers(ctx context.Context, q storage.WindowsQuery, n evaluate.Numbers) (storage.WindowsPart, error) {
	if q.Name == "a" && len(q.Query.GroupBy) > 0 {
		return storage.WindowsPart{}, &window.InputError{Field: "group_by", Reason: window.ReasonTooMany, Message: "too many"}
	}
	return s.Source.QueryNumbers(ctx, q, n)
}

func (s limitedSource) EachSeries(
	ctx context.Context, q window.Query, now time.Time, visit func(explain.Series) error,
) (window.Answer, error) {
	time.Sleep(time.Second)
	return s.Source.EachSeries(ctx, q, now, visit)
}

func TestChanges_ListsWhatItCanAndSaysWhatItLeftOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, forwarder := nodetest.Open(t)
		reader := NewReader(node, forwarder, nodetest.NoOutcomes{}, func(window.Read, int, time.Duration) {})
		names := strings.Split("abcdefghij", "")
		for _, value := range []int64{10, 10, 10, 10, 10, 10, 90, 90, 90} {
			time.Sleep(time.Minute)
			for _, name := range names {
				nodetest.Add(t, node, name, "n", value)
			}
		}

		f := func(timeout time.Duration, want ...string) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()

			got, err := Changes(ctx, limitedSource{reader}, window.ChangesQuery{}, reader.Now(), ChangesOptions{})
			if err != nil || len(got.Changes) != len(names) || !slices.Equal(got.Warnings, want) {
				t.Errorf("Changes within %v = %d changes with the warnings %q, %v; want all and %q", timeout, len(got.Changes), got.Warnings, err, want)
			}
		}
		const undivided = "a was examined only as a whole: group_by: too many"
		f(time.Minute, undivided)
		f(23*time.Second, undivided, "the labels of only the first 9 changes were searched, for lack of time")
		f(9*time.Second, undivided, "the labels of only the first 4 changes were searched, for lack of time")
	})
}

// slowStepsSource takes a second for each read of steps, and three if it is by groups.
type slowStepsSource struct{ Source }

func (s slowStepsSource) QueryNumbers(ctx context.Context, q storage.WindowsQuery, n evaluate.Numbers) (storage.WindowsPart, error) {
	time.Sleep(time.Duration(1+len(q.Query.GroupBy)) * time.Second)
	return s.Source.QueryNumbers(ctx, q, n)
}

func TestChanges_FallsBackToWholeNamesBeforeItsDeadline(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		node, forwarder := nodetest.Open(t)
		reader := NewReader(node, forwarder, nodetest.NoOutcomes{}, func(window.Read, int, time.Duration) {})
		for _, value := range []int64{10, 10, 10, 10, 10, 10, 90, 90, 90} {
			time.Sleep(5 * time.Minute)
			for i := range 100 {
				nodetest.Add(t, node, fmt.Sprintf(`m%d{job="j%d"}`, i%5, i), "n", value)
			}
		}

		ctx, cancel := context.WithTimeout(t.Context(), 24*time.Second)
		defer cancel()

		got, err := Changes(ctx, slowStepsSource{reader}, window.ChangesQuery{Span: window.Last(6 * time.Hour)}, reader.Now(), ChangesOptions{})
		if err != nil || len(got.Changes) != 5 || !slices.Contains(got.Warnings, budgetWarning) {
			t.Errorf("Changes = %d changes with the warnings %q, %v; want one for each name, and %q", len(got.Changes), got.Warnings, err, budgetWarning)
		}
		if text := display.ChangesSummary(got); got.UnjudgedGroups == 0 || !strings.Contains(text, "Not judged: ") {
			t.Errorf("Changes has %d unjudged groups and the summary %q, want the skipped groups in both", got.UnjudgedGroups, text)
		}
	})
}

// hourlySource has one bucket for each hour before a time, and records the spans of its reads.
type hourlySource struct {
	Source
	until int64
	reads []window.Span
}

func (s *hourlySource) QueryNumbers(_ context.Context, q storage.WindowsQuery, n evaluate.Numbers) (storage.WindowsPart, error) {
	read := window.Span{From: q.Windows[0].From, To: q.Windows[len(q.Windows)-1].To}
	s.reads = append(s.reads, read)

	var series evaluate.Series
	for _, w := range q.Windows {
		if w.From < s.until {
			w = w.Outward(window.Hour)
		}
		if !slices.Contains(series.Spans, w) {
			series.Windows = append(series.Windows, int32(len(series.Spans)))
			series.Spans = append(series.Spans, w)
			series.Values = append(series.Values, 1, 1, 1, 1, 1, 1)
		}
	}
	return storage.WindowsPart{}, n.OnSeries(series)
}

func TestExamine_HistoryEndsBeforeAWidenedFirstStep(t *testing.T) {
	source := &hourlySource{until: 10 * hour}
	e := examiner{source: source, searched: window.Span{From: 10 * hour, To: 11 * hour}, step: window.Minute, budget: new(timeBudget)}
	if err := e.examine(t.Context(), window.Selector{}, new(examination)); err != nil {
		t.Fatal(err)
	}

	// Otherwise both reads would return the bucket that starts at 9 h.
	if len(source.reads) != 2 || source.reads[1].To != 9*hour {
		t.Errorf("examine read %v, want a history that ends at 9 h", source.reads)
	}
}
