package storage

import (
	"context"
	"fmt"
	"reflect"

	"go.etcd.io/bbolt"
	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
)

// withAccount returns a context in which queries use the cache of finished days. Without an account they do not.
func withAccount(ctx context.Context) context.Context {
	ctx, _ = querymem.New(querymem.Limits{}, nil).Open(ctx)
	return ctx
}

// queryOutcome is everything about a query that the cache must leave unchanged.
type queryOutcome struct {
	answer   window.Answer
	err      string
	rowsRead int
}

// observeQuery runs a query. It calls afterPlan while the view is open and no row has been scanned.
func observeQuery(ctx context.Context, db *DB, q window.Query, afterPlan func()) (o queryOutcome) {
	parts, err := db.runQuery(ctx, queryRequest{query: q}, func(r *queryRun) error {
		afterPlan()
		err := r.evaluate(1, func() error { return nil })
		if err == nil {
			o.rowsRead = r.scanner.rowsRead
		}
		return err
	})
	o.answer = parts.Answer
	if err != nil {
		o.err = err.Error()
	}
	return o
}

func lastTxID(t failer, db *DB) (id int) {
	if err := db.file.Read(func(tx *bbolt.Tx) error { id = tx.ID(); return nil }); err != nil {
		t.Fatal(err)
	}
	return id
}

// sameWithCache runs a query with and without the cache, and returns the number of merges that it found there.
func sameWithCache(ctx context.Context, t failer, db *DB, q window.Query) (hits int64) {
	t.Helper()
	for {
		txID, before := lastTxID(t, db), db.file.Merges.Hits()
		got := observeQuery(withAccount(ctx), db, q, func() {})
		want := observeQuery(ctx, db, q, func() {})
		if reflect.DeepEqual(got, want) {
			return db.file.Merges.Hits() - before
		}

		// A flush between the queries can change the number of rows.
		if lastTxID(t, db) == txID || got.answer.Count() != want.answer.Count() {
			t.Fatal(fmt.Sprintf("Query(%+v) with the cache\n got %+v\nwant %+v", q, got, want))
		}
	}
}

// addHistory gives half of the new stores several finished buckets of the widest tier, which the cache must serve.
func (m *tierMachine) addHistory() {
	if !rapid.Bool().Draw(m.t, "history") {
		return
	}

	var facts []modelDelta
	width := int64(m.tiers[len(m.tiers)-1].Width)
	for age := range int64(6) {
		for _, metric := range []string{"m", "n", `m{a="1"}`} {
			start := window.TenSeconds.Floor(m.clockMs/1000 - age*width)
			facts = append(facts, modelDelta{metric: metric, node: genNode.Draw(m.t, "node"), start: start, values: []int64{age}})
		}
	}
	m.ingestFacts(facts)

	m.db.maintenanceRowsPerTx = defaultRowsPerTx
	if err := m.db.Flush(ctx); err != nil {
		m.t.Fatalf("Flush: %v", err)
	}
	if m.compareCachedDays()+m.compareCachedDays() == 0 {
		m.t.Fatalf("a repeated query of all time has not used the cache")
	}
}

// maybeCompareCachedDays follows each action. It skips most, because a stale merge lasts until a later comparison.
func (m *tierMachine) maybeCompareCachedDays() {
	if rapid.SampledFrom([]bool{false, false, false, true}).Draw(m.t, "compare cached days") {
		m.compareCachedDays()
	}
}

// compareCachedDays checks queries of all time with sameWithCache, and so fills the cache for the next action.
func (m *tierMachine) compareCachedDays() (hits int64) {
	m.db.mu.RLock()
	mustWait := m.db.countPendingRemovals() > 0 || m.db.appliedState.unfinishedRemovals.mayAffect(nil)
	m.db.mu.RUnlock()
	if mustWait { // a query would finish the removals, which other actions should meet half done
		return 0
	}

	m.db.dayMergePolicy = dayMergePolicy{minDays: 1, maxRowsPerQuery: rapid.SampledFrom([]int{1000, 2}).Draw(m.t, "rows to cache")}
	for _, q := range []window.Query{{Metric: "n"}, {Metric: "m"}, {Metric: "m{*}", GroupBy: []string{"a"}}, {Metric: "m{*}", Quarantined: true}} {
		q, err := q.Check(epoch, window.TenSeconds)
		if err != nil {
			m.t.Fatal(err)
		}
		hits += sameWithCache(ctx, m.t, m.db, q)
	}
	return hits
}
