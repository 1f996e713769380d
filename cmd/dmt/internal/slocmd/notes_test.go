package slocmd

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/window"
)

type queryFunc func(context.Context) (window.Answer, error)

func (f queryFunc) Query(ctx context.Context, _ window.Query, _ clienthook.QueryOptions) (window.Answer, error) {
	return f(ctx)
}

func (f queryFunc) LabelNames(ctx context.Context, _ string, _ window.Read) ([]string, error) {
	_, err := f(ctx)
	return []string{"grpc_code", "route"}, err
}

func TestSLOExamine_QueriesOnlyTheLabelsOfTheName(t *testing.T) {
	calls := 0
	cluster := queryFunc(func(context.Context) (window.Answer, error) {
		calls++
		return window.Answer{}, nil
	})

	hour := window.Span{From: 3600, To: 7200}
	answer := window.Answer{Span: hour, Results: []window.Result{{Span: hour, Count: 1}}}
	r := &sloReport{query: window.Query{Metric: "m{*}", Span: hour}, answer: answer, budgets: make([]errorBudget, 1), now: time.Now()}
	if err := new(sloArgs).examine(t.Context(), cluster, r); err != nil || calls != 2 {
		t.Errorf("examine = %v after %d calls, want the listing and one query", err, calls)
	}
}

func TestSLOExamine_MeetsNoObjectiveAfterAFailedCheck(t *testing.T) {
	a := new(sloArgs)
	clusters := map[string]queryFunc{
		"no memory": func(context.Context) (window.Answer, error) {
			return window.Answer{}, &client.RefusedError{Message: "no memory"}
		},
		"raise --timeout": func(ctx context.Context) (window.Answer, error) {
			<-ctx.Done()
			return window.Answer{}, ctx.Err()
		},
		"cluster us has stopped answering": func(context.Context) (window.Answer, error) {
			a.MissingClusters = []string{"us"}
			return window.Answer{MissingClusters: a.MissingClusters}, client.ErrNoData
		},
	}

	week := window.Span{From: 0, To: 7 * 86400}
	newReport := func() *sloReport {
		answer := window.Answer{Metric: `m{route="/"}`, Span: week, Results: []window.Result{{Span: week, Count: 1}}}
		return &sloReport{query: window.Query{Metric: "m{*}"}, answer: answer, budgets: make([]errorBudget, 1), now: time.Now()}
	}
	synctest.Test(t, func(t *testing.T) {
		for want, cluster := range clusters {
			ctx, cancel := context.WithTimeout(t.Context(), cli.RequestTimeout)
			r := newReport()
			err := errors.Join(a.examine(ctx, cluster, r), ctx.Err())
			cancel()

			notes := strings.Join(r.notes, "\n")
			if err != nil || r.coverageJSON() != nil || a.MissingClusters != nil || strings.Count(notes, want) != 3 {
				t.Errorf("got the error %v, the coverage %v, the missing clusters %v and the notes %q; want only three notes with %q",
					err, r.coverage, a.MissingClusters, notes, want)
			}
			if got := r.ofAllTime().worst(); got != sloUndecided {
				t.Errorf("after %q, the verdict is %s, want undecided", want, got)
			}
		}

		ctx, cancel := context.WithTimeout(t.Context(), cli.RequestTimeout)
		cancel()
		if err := a.examine(ctx, clusters["raise --timeout"], newReport()); !errors.Is(err, context.Canceled) {
			t.Errorf("an interruption gives the error %v, want %v", err, context.Canceled)
		}
	})
}

func TestReportError_OmitsOnlyTheStatedError(t *testing.T) {
	stated := cli.ExitError{Code: cli.ExitFailure, Err: errors.New("missed"), IsInResult: true}
	var alone, joined strings.Builder
	cli.ReportError(&alone, nil, errors.Join(stated, nil))
	cli.ReportError(&joined, nil, errors.Join(stated, errors.New("close")))
	if alone.Len() > 0 || !strings.Contains(joined.String(), "close") {
		t.Errorf("ReportError prints %q, and %q with another error; want nothing, and that error", &alone, &joined)
	}
}

func TestSLOJudge_WarnsOfValuesWithoutAVerdict(t *testing.T) {
	answer := window.Answer{Span: window.Span{From: 0, To: 60}}
	growing := queryFunc(func(context.Context) (window.Answer, error) {
		node := strings.Repeat("n", len(answer.Results)+1)
		answer.Results = append(answer.Results, window.Result{Node: node, Span: answer.Span, Count: 3, Counts: make([]window.RangeCount, 1)})
		return answer, nil
	})

	r := &sloReport{rule: new(failure.Rule)}
	if err := r.judge(t.Context(), growing); err != nil || !strings.Contains(strings.Join(r.notes, ""), "no verdict covers 3 values") {
		t.Errorf("judge = %v with the notes %q, want a warning of 3 values", err, r.notes)
	}
}

func TestSLOJudge_WithholdsMetAfterARecentLoss(t *testing.T) {
	f := func(age time.Duration, warning, want string) {
		t.Helper()
		span := window.Between(time.Now().Add(-24*time.Hour), time.Now().Add(-age))
		result := window.Result{Span: span, Count: 1, Counts: make([]window.RangeCount, 1)}
		answer := window.Answer{Metric: "m", Asked: span, Span: span, Results: []window.Result{result}, Warnings: []string{warning}}

		r := new(sloReport)
		err := r.judge(t.Context(), queryFunc(func(context.Context) (window.Answer, error) { return answer, nil }))
		if got := r.ofResults().worst(); err != nil || got != want || r.ofAllTime().worst() != want {
			t.Errorf("until %v ago with the warning %q: %s, %v; want %s", age, warning, got, err, want)
		}
	}

	f(0, "m lacks values: recent points have the outcome rejected", sloUndecided)
	f(10*time.Minute, "m lacks values, and its count may also be too high", sloUndecided)
	f(0, "cluster eu: m lacks values: recent points have the outcome rejected", sloUndecided)
	f(time.Hour, "m lacks values: recent points have the outcome rejected", sloMet)
	f(0, "m may lack values: recent requests were rejected whole", sloMet)
}
