package storage

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

// variantsDB applies entries in order, at cluster format 0 to begin with.
type variantsDB struct {
	*DB
	t testing.TB
}

func (db variantsDB) apply(e Entry) {
	index, _ := db.Applied()
	e.Index, e.Term, e.ClockMs = index+1, 1, 1000
	mustApply(db.t, db.DB, &e)
}

func (db variantsDB) add(deltas ...Delta) {
	index, _ := db.Applied()
	db.apply(Entry{Kind: KindBatches, Batches: []Batch{batch(int(index), 2, 0, deltas...)}})
}

func TestVariants_QuarantineRules(t *testing.T) {
	db := variantsDB{newDB(t), t}
	rule := func(metric string, release bool) {
		db.apply(Entry{Kind: KindQuarantine, Quarantine: &Quarantine{Deletion: Deletion{Metric: metric, Span: allTime}, Release: release}})
	}
	check := func(step string, values uint64, inForce int) {
		t.Helper()
		if got, n := mustQuery(t, db.DB, window.Query{Metric: "lat{*}"}).Count(), db.Stats().Quarantines; got != values || n != inForce {
			t.Errorf("%s: %d values and %d rules, want %d and %d", step, got, n, values, inForce)
		}
	}
	const cart = `lat{job="cart"}`
	db.add(newDelta("lat", "a", 0, 1), newDelta(`lat{route="/a"}`, "a", 0, 1))
	rule("lat", false)
	db.apply(Entry{Kind: KindFormat, Format: ClusterFormat2})
	db.add(newDelta(`lat{__res_job="cart"}`, "a", 0, 1, 2), newDelta(`lat{__res_job="pay"}`, "a", 0, 1, 2, 3, 4))
	check("quarantine from before the upgrade", 1, 1)
	rule(`lat{route="/a"}`, true)
	check("release of another label set", 1, 1)
	rule(cart, true)
	check("release of one service", 3, 2)
	db.apply(Entry{Kind: KindDelete, Deletion: &Deletion{Metric: cart, Span: allTime}})
	db.add(newDelta(`lat{__res_job="cart"}`, "a", 0, 1, 2))
	check("delete of the released service", 3, 2)
	rule("lat", true)
	check("release of all", 8, 0)
	rule(cart, false)
	check("quarantine of one service", 6, 1)
	rule("lat", true)
	check("wider release", 8, 0)
	const text = `lat{__res_job=""}`
	db.apply(Entry{Kind: KindDelete, Deletion: &Deletion{Metric: text, Span: allTime}})
	check("delete of "+text, 7, 0)
}
