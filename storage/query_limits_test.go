package storage

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/evaluate"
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
