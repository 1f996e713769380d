package rejection

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/window"
)

// recordNodes records one late point of a name for each of the nodes prefix0, prefix1 and so on.
func recordNodes(table *Table, name, prefix string, n int) {
	var tally outcome.Tally
	for i := range n {
		tally.Add(late, outcome.Point{Metric: window.Metric(name), Node: fmt.Sprint(prefix, i), Values: 2})
	}
	table.Record(&tally)
}

// wantParts checks how many nodes the only row of a name lists, and whether it has others.
func wantParts(t *testing.T, table *Table, name string, want int, wantUnlisted bool) {
	t.Helper()
	for _, r := range table.Rows("", false) {
		if r.GetName() != name {
			continue
		}
		if len(r.GetNodes()) != want || api.HasUnlistedNodes(r) != wantUnlisted {
			t.Errorf("%s lists %d nodes, and has others: %v, want %d and %v", name, len(r.GetNodes()), api.HasUnlistedNodes(r), want, wantUnlisted)
		}
		return
	}
	t.Errorf("%s has no row", name)
}

func TestTable_BoundsTheNodesOfProblems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := NewTable(discard)
		recordNodes(table, "fleet", "a", 3)
		wantParts(t, table, "fleet", 3, false)
		recordNodes(table, "fleet", "b", 500)
		wantParts(t, table, "fleet", outcome.MaxNodes, true)

		time.Sleep(Recent)
		recordNodes(table, "fleet", "c", 2)
		wantParts(t, table, "fleet", 2, true)

		for i := range maxParts/outcome.MaxNodes + 1 {
			recordNodes(table, fmt.Sprint("m", i), "a", outcome.MaxNodes)
		}
		recordNodes(table, "crowded", "a", 9)
		wantParts(t, table, "crowded", minPartsPerRow, true)

		time.Sleep(Recent)
		recordNodes(table, "later", "a", 9)
		wantParts(t, table, "later", 9, false)
	})
}

func TestTable_ForgetsRetractedAndDeletedNodes(t *testing.T) {
	table := NewTable(discard)
	recordNodes(table, "lat", "web", 3)

	var tally outcome.Tally
	tally.Retract(outcome.Retraction{Reason: late, Point: outcome.Point{Metric: "lat", Node: "web0", Values: 2}})
	table.Record(&tally)
	wantParts(t, table, "lat", 2, false)

	table.RecordDelete("lat{*}", []string{"web1"})
	table.ForgetDeleted(nil)
	if got := table.Rows("", false)[0].GetNodes(); len(got) != 1 || got[0].GetNode() != "web2" || got[0].GetMetric() != "" {
		t.Errorf("after a delete of web1, the nodes are %v, want web2 without an example", got)
	}
}

func TestTable_ListsTheClientsOfRejectedRequests(t *testing.T) {
	table := NewTable(discard)
	for _, client := range []string{"10.0.0.1:1000", "10.0.0.1:1001", "[::1]:1000"} {
		s := &outcome.Summary{Reason: outcome.Rejection("bad_token", ""), Example: outcome.Point{Node: "otlp from " + client}}
		table.add("", s, &failedWrite{})
	}

	got := table.Rows("", false)[0].GetNodes()
	if len(got) != 2 || got[0].GetNode() != "otlp from 10.0.0.1" || got[0].GetRequests() != 2 {
		t.Errorf("the clients are %v, want two hosts, the first with two requests", got)
	}
}

func TestWithoutPort_KeepsTheWholeAddress(t *testing.T) {
	for source, want := range map[string]string{
		"otlp from 10.0.0.7:4711":      "otlp from 10.0.0.7",
		"otlp from [2001:db8::7]:4711": "otlp from 2001:db8::7",
		"otlp from 2001:db8::7":        "otlp from 2001:db8::7",
		"web-1:9100":                   "web-1:9100",
	} {
		if got := withoutPort(source); got != want {
			t.Errorf("withoutPort(%q) = %q, want %q", source, got, want)
		}
	}
}
