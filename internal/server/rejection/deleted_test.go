package rejection

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestForgetDeleted_KeepsOnlyTheLosses(t *testing.T) {
	nodeLoss := outcome.Reason{Kind: outcome.Dropped, Effect: outcome.Loss, Code: "expired"}
	if !api.IsNodeLoss(nodeLoss.Kind.String(), nodeLoss.Code) {
		t.Fatalf("%v is no loss on a node", nodeLoss)
	}

	f := func(deletes [][]string, want ...string) {
		t.Helper()
		table := NewTable(discard)
		record := func(reason outcome.Reason, metric window.Metric, node string) {
			var tally outcome.Tally
			tally.Add(reason, outcome.Point{Metric: metric, Node: node, Values: 1})
			table.Record(&tally)
		}
		record(outcome.Rejection("limit", "too many like x"), `lat{user="x"}`, "a")
		record(nodeLoss, "lat", "a")
		record(nodeLoss, "lat", "b")
		record(late, "gone", "a")
		table.addWrongClock(time.Hour, outcome.Point{Metric: "gone", Node: "b", Values: 1})

		for _, d := range deletes {
			table.RecordDelete(d[0], d[1:])
		}
		table.ForgetDeleted(slices.DeleteFunc(table.DeletedNames(), func(name string) bool { return name == "lat" }))

		var got []string
		named := 0
		for _, r := range table.Rows("", false) {
			got = append(got, fmt.Sprintf("%s %s %d [%s] [%s] [%.8s]", r.GetName(), r.GetReason(), r.GetValues(), r.GetMetric(), r.GetNode(), r.GetRemedy()))
			if !api.IsWrongClock(r) {
				named++
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("rows after the deletes %.3q:\n%q, want\n%q", deletes[:min(len(deletes), 2)], got, want)
		}
		if used := maxProblemRows + maxNodeRows - table.problems.freeRows - table.nodes.freeRows; used != named {
			t.Errorf("%d rows are accounted for, want %d", used, named)
		}
	}

	const clock = "gone clock_ahead 1 [gone] [b] [the send]"
	f(nil, clock, "gone late 1 [gone] [a] []", "lat expired 1 [lat] [a] []", "lat expired 1 [lat] [b] []", `lat limit 1 [lat{user="x"}] [a] [too many]`)
	f([][]string{{"gone{*}"}}, "lat expired 1 [] [a] []", "lat expired 1 [] [b] []", "lat limit 1 [] [] []")
	f([][]string{{"other", "b"}}, "gone late 1 [] [] []", "lat expired 1 [] [] []", "lat expired 1 [] [a] []", "lat limit 1 [] [] []")
	f([][]string{{`lat{user="x"}`}}, clock, "gone late 1 [] [] []", "lat expired 2 [] [] []", "lat limit 1 [] [] []")

	// After a snapshot, or after too many deletes, any name may be deleted.
	f([][]string{{""}}, "lat expired 2 [] [] []", "lat limit 1 [] [] []")
	f(slices.Repeat([][]string{{"other"}}, maxDeletes+1), "lat expired 2 [] [] []", "lat limit 1 [] [] []")
}
