package storage

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// ruleSweep drops the rows that retention rules have expired since the last sweep, in as many transactions
// as it needs. Only its end is stored, as state.sweptRules, so a restart begins it again.
type ruleSweep struct {
	target retention.Version
	steps  []sweepStep // the remaining ones
}

// sweepStep drops some rows from one table.
type sweepStep struct {
	width window.Width
	table string
	rows.Expiry
}

// sweepExpiredNames continues or begins a sweep, within the transaction's row budget. It stops at a corrupt
// block, and tries it again after the next flush.
func (f *flushTx) sweepExpiredNames() error {
	d, rules := f.flusher, f.newState.retentionRules
	if d.sweep == nil {
		if !rules.MayHaveAdvancedSince(f.newState.sweptRules) || !f.isRolledUpUntil(rules.LatestCutoff()) {
			return nil
		}

		steps, err := f.planSweep(rules)
		if err != nil {
			return f.logAndIgnoreCorruption(err)
		}
		d.sweep = &ruleSweep{rules.Version(), steps}
	}

	for s := d.sweep; len(s.steps) > 0; s.steps = s.steps[1:] {
		step := &s.steps[0]
		counts, done, err := f.writer.Expire(step.width, step.table, &step.Expiry, f.txRowBudget-f.rowsScanned)
		f.rowsScanned += counts.Read
		f.rowsDropped += counts.Dropped
		if err != nil {
			return f.logAndIgnoreCorruption(newDamagedError(step.table, "rows to be expired", err))
		}

		if !done {
			d.hasMaintenanceBacklog = true
			return nil
		}
	}

	f.newState.sweptRules = d.sweep.target
	d.hasMaintenanceBacklog = d.hasMaintenanceBacklog || rules.MayHaveAdvancedSince(d.sweep.target)
	d.sweep = nil
	return nil
}

// isRolledUpUntil reports whether no rollup will read or write a row before a time.
func (f *flushTx) isRolledUpUntil(at int64) bool {
	return len(f.tiers) == 1 || f.newState.rolledUpUntil[len(f.tiers)-1] >= at
}

// planSweep returns the steps that drop the rows which the rules have expired since the last sweep.
func (f *flushTx) planSweep(rules retention.Rules) (steps []sweepStep, _ error) {
	names, err := f.view.allFamilyNames(anyTime)
	if err != nil {
		return nil, err
	}

	swept := state{retentionRules: rules.AsOf(f.newState.sweptRules)}
	metricsBySpan := make(map[window.Span]*rows.MetricSet)
	for _, name := range names {
		span := window.Span{From: swept.ruleCutoff(name), To: f.newState.ruleCutoff(name)}
		if span.Empty() {
			continue
		}

		if metricsBySpan[span] == nil {
			metricsBySpan[span] = new(rows.MetricSet)
		}
		if err := f.addMetricsOfName(metricsBySpan[span], name, span); err != nil {
			return nil, err
		}
	}

	compareSpans := func(a, b window.Span) int { return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To)) }
	for _, span := range slices.SortedFunc(maps.Keys(metricsBySpan), compareSpans) {
		for _, t := range f.tiers {
			// Packing moves rows out of the recent table, so that must precede the packed one.
			for _, table := range []string{rows.NodeTable(t.Width), rows.RecentTable(t.Width), rows.FleetTable(t.Width)} {
				steps = append(steps, sweepStep{t.Width, table, rows.Expiry{Span: span, Metrics: metricsBySpan[span]}})
			}
		}
	}
	return steps, nil
}

// addMetricsOfName adds the totals of a name to a set, and its metrics that may have rows in a span.
func (f *flushTx) addMetricsOfName(set *rows.MetricSet, name string, span window.Span) error {
	r, err := f.view.readFamily(context.Background(), name, seesAllMetrics)
	if err != nil {
		return err
	}

	if r.family != nil {
		for _, g := range f.catalogue.totalSetsOf(r.family) {
			for _, t := range f.catalogue.totalsOf(g) {
				set.Add(t.number)
			}
		}
	}

	for _, m := range r.resident.metrics {
		set.Add(m.number)
	}
	return r.eachChunk(overlapping(span), nil, func(sets labelSets, positions *rows.NodeSet) error {
		for position := range positions.All {
			set.Add(sets.(*archivedSets).Entries[position].Number)
		}
		return nil
	})
}
