package storage

import (
	"cmp"

	"pgregory.net/rapid"
)

// runSteps ends the unfinished command in tiny steps, with any other events between them. The model has
// applied the command at its entry, so all of these must leave its effect as it is. runSteps reports whether
// the state in memory is still the one that began the command.
func (m *tierMachine) runSteps(mayFlush bool) (isSameState bool) {
	isSameState = true
	events := []func(){m.ingest, m.ingest, m.report, m.tick, m.limitAge}
	if mayFlush {
		replace := func(event func()) func() {
			return func() {
				isSameState = false
				event()
			}
		}
		events = append(events, m.flushAlone, m.flushAlone, m.archiveAlone, m.compareHashOfLog, m.rebuildAlone,
			replace(m.crash), replace(func() { m.install(m.entries) }))
	}

	var plan *stepPlan
	var logged []*RemovalStep
	for len(m.db.appliedState.unfinishedRemovals) > 0 {
		u := &m.db.appliedState.unfinishedRemovals[0]
		if plan == nil || rapid.IntRange(0, 3).Draw(m.t, "a new leader plans") == 0 {
			plan = new(stepPlan)
			if err := m.db.readCatalogue(ctx, func(v *view) error { return plan.find(ctx, v, u) }); err != nil {
				m.t.Fatalf("plan the steps: %v", err)
			}
		}

		for range rapid.IntRange(0, 4).Draw(m.t, "events before the step") {
			events[rapid.IntRange(0, len(events)-1).Draw(m.t, "event")]()
		}

		logged = append(logged, plan.nextStep(u.index, rapid.IntRange(1, 2).Draw(m.t, "metrics")))
		m.append(&Entry{Kind: KindRemovalStep, RemovalStep: logged[len(logged)-1]}, 0)
		if again := rapid.IntRange(0, 4*len(logged)).Draw(m.t, "repeated step"); again < len(logged) {
			m.append(&Entry{Kind: KindRemovalStep, RemovalStep: logged[again]}, 0)
		}
	}
	return isSameState
}

func (m *tierMachine) flushAlone() {
	m.db.maintenanceRowsPerTx = rapid.SampledFrom([]int{0, 3, 1 << 16}).Draw(m.t, "work")
	if err := m.db.Flush(ctx); err != nil {
		m.t.Fatalf("Flush: %v", err)
	}
}

func (m *tierMachine) archiveAlone() {
	m.flushAlone()
	mustArchive(m.t, m.db, func() bool { return rapid.IntRange(0, 3).Draw(m.t, "archived") < 3 })
}

// rebuildAlone destroys some records in a copy of the file. A member must be able to end the command in the
// rebuilt copy.
func (m *tierMachine) rebuildAlone() {
	m.flushAlone()
	damaged, rebuilt := m.newPath(), m.newPath()
	copyFile(m.t, m.db.path, damaged)
	destroyed := destroyRandomRecords(m.t, damaged)

	losses, err := Rebuild(ctx, damaged, rebuilt)
	if err != nil || destroyed == 0 && len(losses) > 0 {
		m.t.Fatalf("Rebuild without %d records = %v, %v", destroyed, losses, err)
	}

	db, err := Open(rebuilt, Options{FlushEvery: -1, OnFatal: func(error) {}})
	if err != nil {
		m.t.Fatalf("Open: %v", err)
	}
	defer db.Kill()
	err = db.ContinueRemovals(ctx, func(step *RemovalStep) error {
		index, term := db.Applied()
		_, err := db.Apply(&Entry{Index: index + 1, Term: term, Kind: KindRemovalStep, RemovalStep: step, ClockMs: db.ClockMs()})
		return err
	})
	if err := cmp.Or(err, db.Flush(ctx)); err != nil {
		m.t.Fatalf("end the command after a rebuild: %v", err)
	}
	if r, err := db.Check(ctx, nil); err != nil || len(r.Damaged) > 0 {
		m.t.Fatalf("Check after a rebuild = %v, %v", r.Damaged, err)
	}
}

// compareHashOfLog compares with a store that applied the same log and never flushed.
func (m *tierMachine) compareHashOfLog() { m.withStoreOfLog(func() {}) }
