package rejection

import (
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

func addNodeLoss(table *Table, name, node string) { addNodeLossFor(table, "memory", name, node) }

func addNodeLossFor(table *Table, code, name, node string) {
	reason := outcome.Reason{Kind: outcome.Dropped, Effect: outcome.Loss, Code: code}
	table.addAndLog(name, &outcome.Summary{Reason: reason, Points: 1, Values: 1, Example: outcome.Point{Metric: window.Metric(name), Node: node}}, nil)
}

func TestTable_BoundsLossesOnNodes(t *testing.T) {
	f := func(name func(int) string, nodes, wantRows int) {
		t.Helper()
		table := NewTable(slog.New(slog.DiscardHandler))
		for i := range 2 * maxNodeRows {
			addNodeLoss(table, name(i), fmt.Sprint(i%nodes))
		}

		var values uint64
		rows := table.Rows("", false)
		for _, r := range rows {
			values += r.GetValues()
		}
		if len(rows) != wantRows || values != 2*maxNodeRows {
			t.Errorf("%d rows with %d values, want %d with %d", len(rows), values, wantRows, 2*maxNodeRows)
		}
		if table.problems.freeRows != maxProblemRows {
			t.Errorf("other problems have %d rows left, want %d", table.problems.freeRows, maxProblemRows)
		}
	}
	f(func(int) string { return "m" }, 5000, maxNodesPerName+1)
	f(func(int) string { return "" }, 5000, maxNodesPerName+1)
	f(func(i int) string { return fmt.Sprint("m", i) }, 1, maxNodeRows+1)
}

func TestTable_GeneratedNamesHideNoOtherLoss(t *testing.T) {
	f := func(code string) {
		synctest.Test(t, func(t *testing.T) {
			table := NewTable(slog.New(slog.DiscardHandler))
			for i := range 2 * maxNodeRows {
				addNodeLossFor(table, code, fmt.Sprint("user_", i), "noisy")
			}
			addNodeLoss(table, "m", "n1")

			if rows := table.Rows("m", false); len(rows) != 1 || rows[0].GetNode() != "n1" {
				t.Errorf("beside %s, the rows of m = %v, want one of n1", code, rows)
			}
			if n := len(table.Rows("", false)); n != maxRejectedNameRows+2 {
				t.Errorf("%d rows, want %d of %s, table_full and that of m", n, maxRejectedNameRows, code)
			}

			// Idle rows make room for later names.
			time.Sleep(Recent)
			addNodeLossFor(table, code, "later", "n1")
			if rows := table.Rows("later", false); len(rows) != 1 {
				t.Errorf("after a pause, the rows of a name with %s = %v, want one", code, rows)
			}
		})
	}
	f(intake.ErrTooManySeries.Reason)
	f(window.ReasonBadMetric)
}

// Thirty agents that reach --max-series with the same ten names leave room for the loss of another name.
func TestTable_SmallFleetHidesNoOtherRejectedName(t *testing.T) {
	table := NewTable(slog.New(slog.DiscardHandler))
	for node := range 30 {
		for name := range 10 {
			addNodeLossFor(table, intake.ErrTooManySeries.Reason, fmt.Sprint("shared_", name), fmt.Sprint("web-", node))
		}
	}
	addNodeLossFor(table, intake.ErrTooManySeries.Reason, "m", "n1")

	if rows := table.Rows("m", true); len(rows) != 1 {
		t.Errorf("notable rows of m = %v, want one, so that its queries warn", rows)
	}
	if rows := table.Rows("m", false); len(rows) != 1 || rows[0].GetNode() != "n1" {
		t.Errorf("rows of m = %v, want one of n1", rows)
	}
}

func TestTable_LossContinuesOnlyOnOneNode(t *testing.T) {
	f := func(nodes int, want bool) {
		synctest.Test(t, func(t *testing.T) {
			table := NewTable(slog.New(slog.DiscardHandler))
			for i := range 6 {
				addNodeLoss(table, "m", fmt.Sprint(i%nodes))
				time.Sleep(minLossGap)
			}
			if rows := table.Rows("m", true); len(rows) != 1 || rows[0].GetValues() != 6 || rows[0].GetContinuing() != want {
				t.Errorf("%d nodes: notable rows = %v, want one with 6 values, continuing: %v", nodes, rows, want)
			}

			// A new loss of another node does not revive an old streak.
			time.Sleep(api.MaxLossGap)
			addNodeLoss(table, "m", "new")
			if rows := table.Rows("m", true); rows[0].GetContinuing() {
				t.Errorf("%d nodes: after a pause, notable rows = %v, want no continuing loss", nodes, rows)
			}
		})
	}
	f(2, true)
	f(6, false)
}

func TestTable_BoundsRejectedBatches(t *testing.T) {
	table := NewTable(slog.New(slog.DiscardHandler))
	for i := range uint64(3 * maxRejectedBatches) {
		if id := (BatchID{Seq: i + 1}); !table.markRejected(id) || table.markRejected(id) || len(table.rejectedBatches) > maxRejectedBatches {
			t.Fatalf("batch %d was not counted once, or %d are too many to remember", i+1, len(table.rejectedBatches))
		}
	}
}

func TestTable_LossOfAWholeFleetContinues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := NewTable(slog.New(slog.DiscardHandler))
		for i := range 900 {
			addNodeLoss(table, "m", fmt.Sprint(i%(2*maxNodesPerName)))
			time.Sleep(100 * time.Millisecond)
		}
		if rows := table.Rows("m", true); len(rows) != 1 || !rows[0].GetContinuing() {
			t.Errorf("notable rows = %v, want a continuing loss", rows)
		}
	})
}
