package storage

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestQuery_IsLimitedByRowsAndMemory(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat4, 6)
	mustBuild(t, db.DB)
	uncovered := window.Query{Metric: `lat{route!="/1",status!="0"}`, Span: spanOf(0, 60)} // 42 label sets
	for _, limits := range []queryLimits{{maxLabelSets: 41, maxRows: 1000}, {maxLabelSets: 42, maxRows: 200}} {
		db.queryLimits = limits
		var rejected *window.InputError
		if _, err := db.Query(ctx, checkedQuery(t, uncovered)); !errors.As(err, &rejected) || rejected.Reason != window.ReasonTooMany {
			t.Errorf("Query with %+v: %v, want too many", limits, err)
		}
		mustQuery(t, db.DB, window.Query{Metric: "lat{*}", Span: uncovered.Span}) // served by a total
	}
	db.queryLimits = queryLimits{maxLabelSets: 42, maxRows: 1000}
	mustQuery(t, db.DB, uncovered)
}

// The scans for nodes, units and missing nodes stop at the row limit, without failing the query.
func TestQuery_ProbesStopAtTheRowLimit(t *testing.T) {
	db := variantsDB{newDB(t), t}
	db.add(newDelta(`lat{__res_unit="s"}`, "a", 500, 1), newDelta(`lat{__res_unit="s"}`, "a", 1500, 1))
	for at := int64(0); at < 1000; at += 10 {
		db.add(newDelta(`lat{__res_unit="ms"}`, "b", at, 1))
	}
	f := func(q window.Query, maxRows, wantUnits, wantWarnings int) window.Answer {
		t.Helper()
		db.queryLimits.maxRows, q.Metric = maxRows, "lat"
		a, err := db.runQuery(ctx, queryRequest{query: checkedQuery(t, q)}, func(r *queryRun) error {
			err := r.evaluate(math.MaxInt, func() error { return nil })
			if r.probe.rowsRead > maxRows+5 {
				t.Errorf("Query(%+v) probes %d rows with a limit of %d", q, r.probe.rowsRead, maxRows)
			}
			return err
		})
		if err != nil || a.Count() != 1 || len(a.Units) != wantUnits || len(a.Warnings) != wantWarnings {
			t.Errorf("Query(%+v) with %d rows = %+v, %v; want 1 value, %d units, %d warnings", q, maxRows, a, err, wantUnits, wantWarnings)
		}
		return a.Answer
	}
	later := window.Query{Span: spanOf(1000, 2000)}
	if c := f(later, 1000, 0, 0).Completeness; c == nil || c.Missing != 1 {
		t.Errorf("Completeness = %+v, want 1 missing node", c)
	}
	if c := f(later, 30, 0, 1).Completeness; c != nil {
		t.Errorf("Completeness beyond the limit = %+v, want none", c)
	}
	byPattern := window.Query{Span: spanOf(0, 1000), Nodes: []string{"a*"}, ByNode: true}
	f(byPattern, 1000, 0, 0)
	f(byPattern, 30, 2, 0) // in doubt, the units conflict
}

func TestQuery_AssumesExpiryAtTheRowLimit(t *testing.T) {
	f := newRuleFixture(t)
	old := f.today - 9*secondsPerDay

	// The selected node is as old as the label sets, but joins them only after the cutoff.
	f.ingest(newDelta("orders", "new", old, 1))
	for pod := range 50 {
		metric := fmt.Sprintf(`debug{pod="%d"}`, pod)
		f.ingest(newDelta(metric, "old", old, 1), newDelta(metric, "new", f.today, 1))
	}
	f.limit("debug", 2)

	q := checkedQuery(t, window.Query{Metric: "debug{*}", Span: spanOf(old, f.today+10), Nodes: []string{"n*"}})
	for maxRows, want := range map[int]int64{1000: 0, 30: f.KeptFromOf("debug")} {
		f.queryLimits.maxRows = maxRows
		if got, err := f.queryExpiry(ctx, queryRequest{query: q}); got.ExpiredBefore != want || err != nil {
			t.Errorf("queryExpiry with %d rows = %d, %v; want %d", maxRows, got.ExpiredBefore, err, want)
		}
	}
}

func TestQuery_AssumesUnitsBehindTotalsAtTheRowLimit(t *testing.T) {
	db := variantsDB{newDB(t), t}
	db.apply(Entry{Kind: KindFormat, Format: ClusterFormat4})

	// One total merges all label sets. Those without a unit have values before and after the window, but not in it.
	db.add(newDelta(`lat{__res_unit="s"}`, "a", 100, 1))
	for route := range 50 {
		metric := fmt.Sprintf(`lat{route="%d"}`, route)
		db.add(newDelta(metric, "a", 0, 1), newDelta(metric, "a", 200, 1))
	}
	mustFlush(t, db.DB)
	mustBuild(t, db.DB)

	for maxRows, want := range map[int][]string{1000: {"s"}, 30: {"", "s"}} {
		db.queryLimits.maxRows = maxRows
		a := mustQuery(t, db.DB, window.Query{Metric: "lat{*}", Span: spanOf(100, 110)})
		if a.Count() != 1 || !slices.Equal(a.AllUnits(), want) {
			t.Errorf("with %d rows: %d values with the units %q, want 1 with %q", maxRows, a.Count(), a.AllUnits(), want)
		}
	}
}

// The units are the same whether a query reads label sets, totals or the archive.
func TestQuery_FindsUnitsOfPrometheus(t *testing.T) {
	db := variantsDB{newDB(t), t}
	db.apply(Entry{Kind: KindFormat, Format: ClusterFormat7})
	for route := range 50 {
		db.add(newDelta(fmt.Sprintf(`lat{__unit__="seconds",route="%d"}`, route), "a", 100, 1))
	}
	db.add(newDelta(`lat{__unit__="milliseconds"}`, "a", 110, 1), newDelta(`lat{route="0"}`, "a", 120, 1))
	db.add(newDelta(`lat{__res_unit="us",__unit__="hours"}`, "a", 130, 1))

	f := func(state string) {
		t.Helper()
		for to, want := range map[int64][]string{110: {"seconds"}, 120: {"milliseconds", "seconds"}, 140: {"", "milliseconds", "seconds", "us"}} {
			if got := mustQuery(t, db.DB, window.Query{Metric: "lat{*}", Span: spanOf(100, to)}).AllUnits(); !slices.Equal(got, want) {
				t.Errorf("%s, until %d: the units are %q, want %q", state, to, got, want)
			}
		}

		// No total serves this selector.
		q := window.Query{Metric: `lat{route=~"1|",__unit__!="hours"}`, Span: spanOf(100, 140)}
		if got := mustQuery(t, db.DB, q).AllUnits(); !slices.Equal(got, []string{"milliseconds", "seconds"}) {
			t.Errorf("%s: %s has the units %q, want milliseconds and seconds", state, q.Metric, got)
		}
	}
	f("in memory")
	mustFlush(t, db.DB)
	mustBuild(t, db.DB)
	f("with totals")
	archiveEverything(t, db.DB)
	f("archived")
}

// A list for each group would take memory in proportion to groups times nodes.
func TestQuery_GroupsShareTheirNodesBeyondTheRowLimit(t *testing.T) {
	db := variantsDB{newDB(t), t}
	for at := int64(0); at < 1000; at += 10 {
		db.add(newDelta(`lat{route="a"}`, "a", at, 1), newDelta(`lat{route="b"}`, "b", at, 1))
	}
	db.queryLimits.maxRows = 30
	q := checkedQuery(t, window.Query{Metric: "lat{*}", Span: spanOf(0, 1000), GroupBy: []string{"route"}, ByNode: true})
	_, err := db.runQuery(ctx, queryRequest{query: q}, func(r *queryRun) error {
		if a, b := r.plan.groups[0].nodes, r.plan.groups[1].nodes; len(a) != 2 || len(b) != 2 || &a[0] != &b[0] {
			t.Errorf("the groups have the nodes %v at %p and %v at %p, want one list of both nodes", a, a, b, b)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestQuery_MergesMoreThan20000LabelSets(t *testing.T) {
	db := variantsDB{newDB(t), t}
	const day, sets = 86400, 20_001
	deltas := []Delta{newDelta(`lat{pod="old"}`, "a", day, 1), newDelta(`lat{pod="new"}`, "a", 3*day, 1)}
	for i := range sets {
		deltas = append(deltas, newDelta(fmt.Sprintf(`lat{pod="%d"}`, i), "a", 2*day, 1))
	}
	db.add(deltas...)
	if got := mustQuery(t, db.DB, window.Query{Metric: "lat{*}"}).Count(); got != sets+2 {
		t.Errorf("Query counts %d values, want %d", got, sets+2)
	}
	// The label sets of other times and other nodes do not count towards the limit.
	db.add(newDelta(`lat{pod="b"}`, "b", 2*day, 1))
	db.queryLimits.maxLabelSets = 1
	for _, q := range []window.Query{{Span: spanOf(day, day+300)}, {Span: spanOf(3*day, 3*day+300)}, {Nodes: []string{"b"}}} {
		for _, q.GroupBy = range [][]string{nil, {"pod"}} {
			q.Metric = "lat{*}"
			if got := mustQuery(t, db.DB, q).Count(); got != 1 {
				t.Errorf("Query(%+v) counts %d values, want 1", q, got)
			}
		}
	}
}

// countdownContext is a context that is cancelled after a given number of calls of Done.
type countdownContext struct {
	context.Context
	cancel context.CancelFunc
	left   int
}

func (c *countdownContext) Done() <-chan struct{} {
	if c.left--; c.left == 0 {
		c.cancel()
	}
	return c.Context.Done()
}

func TestQuery_StopsWhenCancelled(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat3, 30)
	// Use one goroutine, because the countdown is not thread-safe.
	db.queryBatching.merging = evaluate.Batching{NodeRows: 1 << 17, MergedRows: 1 << 12, BytesPerWorker: 1 << 30}
	q := checkedQuery(t, window.Query{Metric: "lat{*}", Span: spanOf(0, 300), Step: 10 * time.Second, Range: time.Minute})
	for _, q.ByNode = range []bool{false, true} {
		for _, checks := range []int{1, 10, 30} {
			c := &countdownContext{left: checks}
			c.Context, c.cancel = context.WithCancel(ctx)
			if _, err := db.Query(c, q); !errors.Is(err, context.Canceled) || c.left < 0 {
				t.Errorf("Query cancelled at check %d: %v after %d more", checks, err, -c.left)
			}
			c.cancel()
		}
	}
}
