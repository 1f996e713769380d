package storage

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// eagerTotals gives the few label sets of a test every kind of total.
var eagerTotals = totalsPolicy{
	byLabel: totalsThreshold{createRatio: 2, dropRatio: 1}, acrossTargets: totalsThreshold{createRatio: 1.1, dropRatio: 1.05},
	coarse: totalsThreshold{createRatio: 1.1, dropRatio: 1.05}, besideCoarse: totalsThreshold{createRatio: 3, dropRatio: 2},
	minLabelSetsPerNode: 2, maxLabelsPerName: 2, lingerSeconds: 20_000, maxTotalsPerLiveTotal: 2, spareTotals: 12,
}

// genLabelSet draws label sets of m that arrive over time, so that labels gain and lose
// their totals.
var genLabelSet = rapid.OneOf(genTierMetric, rapid.Custom(func(t *rapid.T) string {
	return fmt.Sprintf(`m{a="%d",b=%q}`, rapid.IntRange(1, 30).Draw(t, "a"), rapid.SampledFrom([]string{"x", "y"}).Draw(t, "b"))
}))

// genOpenSelector draws selectors that totals may cover.
var genOpenSelector = rapid.SampledFrom([]string{
	"m{*}", "m{*}", "m{*}", `m{a="1",*}`, `m{a=~".*"}`, `m{a=~"1|2"}`, `m{b!~"x"}`, `m{b="x",c="",*}`, `m{a!="1",b=~"x|y"}`, `m{job!="x"}`, `m{__res_job="x",*}`,
	`m{a!="2",pod!="a"}`,
})

// build runs the totals builder, partly or to completion.
func (m *tierMachine) build() {
	m.db.maintenanceRowsPerTx = rapid.SampledFrom([]int{0, 3, 1 << 16, 1 << 16}).Draw(m.t, "work")
	if err := m.db.buildTotals(rapid.SampledFrom([]int{1, 5, 30}).Draw(m.t, "transactions")); err != nil {
		m.t.Fatalf("buildTotals: %v", err)
	}
}

func (m *tierMachine) verify() {
	if r, err := m.db.Check(context.Background(), nil); err != nil || len(r.Damaged) > 0 {
		m.t.Fatalf("Check: %v, %v", r.Damaged, err)
	}
}

// This runs the tier model on one name with enough label sets for totals. They are partly or fully
// built amid late data, deletes, quarantines, retention changes, crashes and installs, and must not
// change any result, row or hash.
func TestTotals_NeverChangeResults(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		dir, err := os.MkdirTemp(t.TempDir(), "check")
		if err != nil {
			rt.Fatal(err)
		}
		defer os.RemoveAll(dir)
		m := &tierMachine{fileMachine: fileMachine{t: rt, dir: dir}, tierModel: new(tierModel), genMetric: genLabelSet, genSelector: genOpenSelector}
		if rapid.IntRange(0, 3).Draw(rt, "one unit") > 0 {
			m.genMetric = genLabelSet.Filter(func(text string) bool { return window.Metric(text).Unit() != "ms" })
		}
		if rapid.Bool().Draw(rt, "pod label") {
			m.genMetric = rapid.Map(m.genMetric, strings.NewReplacer("}", `,pod="$node"}`).Replace)
		}
		m.begin(rapid.SampledFrom([]ClusterFormat{ClusterFormat11, ClusterFormat11, ClusterFormat10, ClusterFormat9, ClusterFormat8, ClusterFormat7}).Draw(rt, "format"))
		defer func() { _ = m.db.Kill() }()
		m.addHistory()
		for m.db.catalogue.family("m") == nil || m.db.catalogue.family("m").list.labels == nil {
			m.ingest()
		}
		actions := m.actions()
		delete(actions, "live")
		actions["build"] = func(*rapid.T) { m.build() }
		actions["verify"] = func(*rapid.T) { m.verify() }
		for _, name := range []string{"settle", "settle again"} {
			actions[name] = func(*rapid.T) {
				m.flush()
				m.build()
				for range 3 {
					m.query()
				}
			}
		}
		rt.Repeat(actions)
		m.verify()
		m.checkRows()
		m.checkHash()
	})
}
