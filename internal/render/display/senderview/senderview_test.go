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
