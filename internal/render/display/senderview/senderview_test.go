package senderview

import (
	"fmt"
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

func TestNew_FoldsOnlyRoutineRows(t *testing.T) {
	res := &dmtv1.SendersResponse{Outcomes: []*dmtv1.SenderOutcome{
		{Name: "a", Outcome: "counted", Effect: "suspect", Points: 1, Metric: `a{__res_job="trunc...`},
		{Name: "b", Outcome: "ignored", Effect: "expected", Points: 1, Metric: `b{__res_job="shop"}`, Node: "web"},
		{Outcome: "rejected", Effect: "loss", Requests: 3},
	}}
	for i := range 500 {
		name := fmt.Sprint("m", i)
		res.Outcomes = append(res.Outcomes, &dmtv1.SenderOutcome{Name: name, Metric: name, Outcome: "counted", Effect: "expected", Points: 2})
	}
	noTime := func(int64) string { return "" }
	got := ""
	for _, r := range New(res, false, noTime).Rows {
		got += fmt.Sprintf("%s %s %s|", r.Title, r.Points, r.Example)
	}
	if want := `a 1 {__res_job="trunc...|b 1 web {job="shop"}|(unknown) 3 req. |(500 names) 1000 m499|`; got != want {
		t.Errorf("rows = %s, want %s", got, want)
	}
	if all := New(res, true, noTime); len(all.Rows) != 503 || all.Folded {
		t.Errorf("New(all) has %d rows, folded %v, want 503 unfolded", len(all.Rows), all.Folded)
	}
}

func TestLosingNames_Abbreviates(t *testing.T) {
	if got, want := LosingNames([]string{"", "a", "b", "c", "d"}), "unknown metrics, a, b and 2 more"; got != want {
		t.Errorf("LosingNames = %q, want %q", got, want)
	}
}

func TestNew_ListsTheNodesOfAProblem(t *testing.T) {
	f := func(listed int, points uint64, all bool, want string) {
		t.Helper()
		r := &dmtv1.SenderOutcome{Name: "m", Outcome: "ignored", Effect: "loss", Points: points, Node: "z", Remedy: "!"}
		for i := range listed {
			r.Nodes = append(r.Nodes, &dmtv1.NodeOutcome{Node: string(rune('a' + i)), Points: 1})
		}

		table := New(&dmtv1.SendersResponse{Outcomes: []*dmtv1.SenderOutcome{r}}, all, func(int64) string { return "" })
		got := ""
		for _, row := range table.Rows {
			got += row.Example + row.Points + row.Remedy + " "
		}
		if got += fmt.Sprint(len(table.Notes), " notes"); got != want {
			t.Errorf("%d of %d nodes: rows = %s, want %s", listed, points, got, want)
		}
	}
	f(3, 3, false, "a1 b1 c1! 0 notes")
	f(2, 7, false, "a1 b1 (unlisted nodes, such as z)5! 1 notes")
	f(11, 11, false, "a1 b1 c1 d1 e1 f1 g1 h1 i1 (2 more nodes; search for the name or a node)2! 0 notes")
	f(11, 11, true, "a1 b1 c1 d1 e1 f1 g1 h1 i1 j1 k1! 0 notes")
}
