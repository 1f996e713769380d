package rejection

import (
	"fmt"
	"log/slog"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

var (
	counted = outcome.Reason{Kind: outcome.Counted, Code: "increase"}
	late    = outcome.Reason{Kind: outcome.Ignored, Effect: outcome.Loss, Code: "late"}
	discard = slog.New(slog.DiscardHandler)
)

// recordNames records one point for each of the names prefix0, prefix1 and so on.
func recordNames(table *Table, reason outcome.Reason, prefix string, n int) {
	var tally outcome.Tally
	for i := range n {
		tally.Add(reason, outcome.Point{Metric: window.Metric(fmt.Sprint(prefix, i)), Values: 2})
	}
	table.Record(&tally)
}

func TestTable_KeepsProblemsAndTotalsAtItsBounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := NewTable(discard)
		f := func(wantNamed int, wantOverflow uint64) {
			t.Helper()
			named, overflow := 0, uint64(0)
			for _, r := range table.Rows("", false) {
				if r.GetName() != "" {
					named++
				} else if r.GetReason() == "table_full" {
					overflow += r.GetPoints()
				}
			}
			if named != wantNamed || overflow != wantOverflow {
				t.Errorf("%d named rows and %d points of overflow, want %d and %d", named, overflow, wantNamed, wantOverflow)
			}
		}
		recordNames(table, counted, "a", maxRoutineRows+5)
		f(maxRoutineRows, 5)
		recordNames(table, late, "b", maxProblemRows+2)
		f(maxRoutineRows+maxProblemRows, 7)
		time.Sleep(Recent)
		recordNames(table, counted, "c", 1)
		f(1+maxProblemRows, 7+maxRoutineRows)
		recordNames(table, late, "d", 1)
		f(2, 7+maxRoutineRows+maxProblemRows)
	})
}

func TestTable_DetectsContinuingLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := func(effect outcome.Effect, times int, interval time.Duration, want bool) {
			t.Helper()
			table := NewTable(discard)
			for range times {
				time.Sleep(interval)
				recordNames(table, outcome.Reason{Kind: outcome.Ignored, Effect: effect}, "m", 1)
			}
			if got := table.Rows("m0", false)[0].GetContinuing(); got != want {
				t.Errorf("%v, %d times every %v: continuing = %v, want %v", effect, times, interval, got, want)
			}
			time.Sleep(api.MaxLossGap)
			if table.Rows("m0", false)[0].GetContinuing() {
				t.Errorf("%v, %d times every %v: still continuing after a pause", effect, times, interval)
			}
		}
		f(outcome.Loss, 5, 15*time.Second, true)
		f(outcome.Loss, 3, 4*time.Minute, true)
		f(outcome.Loss, 50, time.Second, false)
		f(outcome.Loss, 2, 2*time.Minute, false)
		f(outcome.Loss, 9, time.Hour, false)
		f(outcome.Suspect, 9, time.Minute, false)
		f(outcome.Expected, 9, time.Minute, false)
	})
}

func TestTable_LogsEveryProblemInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		table := NewTable(slog.New(slog.NewTextHandler(&log, nil)))
		for minute, want := range []int{maxLogLines, maxLogLines + 3, maxLogLines + 3} {
			recordNames(table, counted, "m", 5)
			recordNames(table, late, "m", maxLogLines+3)
			if got := strings.Count(log.String(), "metric=m"); got != want {
				t.Errorf("%d lines after minute %d, want %d", got, minute, want)
			}
			time.Sleep(logInterval)
		}
	})
}

func TestReporter_ListsFailedWrites(t *testing.T) {
	f := func(write bool, err error, points uint64, want string) {
		t.Helper()
		p := NewReporter(discard, func(Labels, uint64) {})
		p.Wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			SetSource(r.Context(), Source{Write: write})
			RecordError(r.Context(), err)
			if points > 0 {
				RecordPoints(r.Context(), intake.RejectionSummary{Reason: "bad_point", Count: points})
			}
		})).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil))
		got := ""
		for _, r := range p.Table.Rows("", false) {
			got += fmt.Sprint(r.GetReason(), " ", r.GetEffect(), " ", r.GetRequests())
		}
		if got != want {
			t.Errorf("write %v, error %v, %d points: rows = %q, want %q", write, err, points, got, want)
		}
	}
	denied := api.Error(connect.CodeUnauthenticated, api.Detail("bad_token", "", ""), "no")
	f(true, denied, 0, "bad_token loss 1")
	f(false, denied, 0, "")
	f(true, denied, 2, "") // the leader lists histogram points
	f(true, api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: "overload", RetryAfterMs: 1}, "wait"), 0, "overload suspect 1")
}

func FuzzTable_AcceptsAnyText(f *testing.F) {
	for _, text := range []string{"", "{", "\xff\n\x1b", strings.Repeat("é", 5000), strings.Repeat("\xff", 399)} {
		f.Add(text, int64(math.MinInt64))
	}
	f.Fuzz(func(t *testing.T, text string, at int64) {
		var tally outcome.Tally
		tally.Add(outcome.Rejection("bad_name", text), outcome.Point{Metric: window.Metric(text), Node: text, At: at, Values: 1 << 63})
		table := NewTable(discard)
		table.Record(&tally)
		table.Record(&tally)
		rows := table.Rows(window.Metric(text).Name(), true)
		if len(rows) != 1 || rows[0].GetValues() != math.MaxUint64 {
			t.Fatalf("Rows = %v, want one row with a saturated count", rows)
		}
		if b, err := proto.Marshal(rows[0]); err != nil || len(b) > 2048 {
			t.Errorf("Marshal = %d bytes, %v, want at most 2 KiB", len(b), err)
		}
	})
}

func BenchmarkTable_Record(b *testing.B) {
	var tally outcome.Tally
	for i := range 100 {
		tally.Add(counted, outcome.Point{Metric: window.Metric(fmt.Sprint("apiserver_request_duration_seconds_", i))})
	}
	table := NewTable(discard)
	for b.Loop() {
		table.Record(&tally)
	}
}

func TestTable_RetractsConfirmedPoints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := NewTable(discard)
		retract := func(name string) {
			var tally outcome.Tally
			tally.Retract(outcome.Retraction{Reason: late, Point: outcome.Point{Metric: window.Metric(name), Values: 2}})
			table.Record(&tally)
		}
		for range minLossStreak {
			time.Sleep(minLossGap)
			recordNames(table, late, "a", 1)
		}

		retract("unlisted")
		retract("a0")
		if rows := table.Rows("", false); len(rows) != 1 || rows[0].GetPoints() != 2 || rows[0].GetValues() != 4 || rows[0].GetContinuing() {
			t.Errorf("Rows = %v, want 2 points with 4 values, and no continuing loss", rows)
		} else if age := time.Since(rows[0].GetLast().AsTime()); age != minLossGap {
			t.Errorf("the last point is %v old, want that of the point before the retracted one", age)
		}

		retract("a0")
		retract("a0")
		if rows := table.Rows("", false); len(rows) != 0 || table.problems.freeRows != maxProblemRows {
			t.Errorf("Rows = %v, with %d free rows, want none and %d", rows, table.problems.freeRows, maxProblemRows)
		}
	})
}

func TestTable_ForgetsANameWithItsLastRow(t *testing.T) {
	table := NewTable(discard)
	recordNames(table, late, "a", 1)

	var tally outcome.Tally
	tally.Retract(outcome.Retraction{Reason: late, Point: outcome.Point{Metric: "a0", Values: 2}})
	table.Record(&tally)

	if len(table.rowsByName) != 0 {
		t.Errorf("the table keeps the names %v, want none", table.rowsByName)
	}
}

func TestTable_BoundsTheRowsOfReplacedTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := NewTable(discard)
		reject := func(pattern string) {
			time.Sleep(time.Second)
			s := &outcome.Summary{Reason: outcome.Rejection("too_large", "send less")}
			table.add("", s, &failedWrite{writableNames: []string{pattern}, isGenuine: true})
		}
		const tokens = maxPatternRows + 100
		for i := range tokens {
			reject("busy")
			reject(fmt.Sprint("m", i))
		}

		rows := table.Rows("", false)
		var requests uint64
		for _, r := range rows {
			if r.GetReason() == "too_large" && r.GetRemedy() == "send less" {
				requests += r.GetRequests()
			}
		}
		if len(rows) != maxPatternRows+1 || requests != 2*tokens {
			t.Errorf("%d rows with %d requests, want %d with %d", len(rows), requests, maxPatternRows+1, 2*tokens)
		}

		f := func(name string, want uint64) {
			t.Helper()
			var got uint64
			for _, r := range table.Rows(name, true) {
				got += r.GetRequests()
			}
			if got != want {
				t.Errorf("%d requests may affect %s, want %d", got, name, want)
			}
		}
		f("busy", tokens)
		f(fmt.Sprint("m", tokens-1), 1)
		f("m0", 0)
	})
}
