package storage

import (
	"fmt"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// podFleet describes services whose pods each have 12 label sets: 3 codes of 4 routes.
type podFleet struct {
	replicas []int // of each service
	// labels returns the labels of a pod besides job and pod, each followed by a comma. It may be nil.
	labels                     func(service, pod, generation int) string
	keepsNames, keepsAddresses bool // in a roll-out
}

func (f podFleet) deltas(generation int, starts ...int64) (deltas []Delta) {
	pod := 0
	for service, replicas := range f.replicas {
		for range replicas {
			pod++
			name, node, labels := fmt.Sprint("p", pod, "-", generation), fmt.Sprint("n", pod, "-", generation), ""
			if f.keepsNames {
				name = fmt.Sprint("p", pod)
			}
			if f.keepsAddresses {
				node = fmt.Sprint("n", pod)
			}
			if f.labels != nil {
				labels = f.labels(service, pod, generation)
			}
			for i := range 12 {
				text := fmt.Sprintf(`lat{%s__res_job="s%d",code="%d",pod=%q,route="/%d"}`, labels, service, i%3, name, i/3)
				m, err := window.ParseMetric(text)
				if err != nil {
					panic(err)
				}
				for _, start := range starts {
					deltas = append(deltas, newDelta(string(m), node, start, int64(pod*i)))
				}
			}
		}
	}
	return deltas
}

// labelsAcrossTargets returns the labels of the active totals across targets.
func labelsAcrossTargets(db *DB) (labels string) {
	for _, g := range db.catalogue.totalSets {
		if g.acrossTargets && !g.isSwitchedOff() {
			labels += g.label
		}
	}
	return labels
}

func TestTotals_OmitTheLabelsThatIdentifyTheTarget(t *testing.T) {
	testenv.Long(t)
	five := slices.Repeat([]int{5}, 6)
	onHosts := func(hosts int) podFleet {
		return podFleet{replicas: five, labels: func(s, p, _ int) string { return fmt.Sprintf(`host="%d",team="%d",`, p%hosts, s%2) }}
	}
	for name, c := range map[string]struct {
		fleet podFleet
		want  string
	}{
		"pod":              {podFleet{replicas: five}, "code job route"},
		"stateful set":     {podFleet{replicas: five, keepsNames: true}, "code job route"},
		"reused addresses": {podFleet{replicas: five, keepsAddresses: true}, "code job route"},
		"single replicas":  {podFleet{replicas: []int{1, 1, 1, 1, 1, 20}}, "code job route"},
		"few hosts":        {onHosts(3), "code job route team"},
		"many hosts":       {onHosts(11), "code job route team"},
		"small":            {podFleet{replicas: []int{5}}, ""},
		"resource labels": {podFleet{replicas: five, labels: func(s, p, g int) string {
			return fmt.Sprintf(`__res_ip="%d.%d",__res_hash="%d-%d",`, g, p, s, g)
		}}, "code hash job route"},
		"two clusters": {podFleet{replicas: []int{6, 6, 6}, labels: func(_, p, _ int) string {
			return fmt.Sprintf(`cluster="%d",`, p%2)
		}}, "cluster code job route"},
	} {
		db, sets := newFleetDB(t, manualFlush(t), ClusterFormat7, 0), 0
		for generation := range 3 {
			for _, offset := range []int64{0, 7190} {
				db.add(c.fleet.deltas(generation, 7200*int64(generation)+offset)...)
				mustFlush(t, db.DB)
				if got := labelsAcrossTargets(db.DB); got != c.want {
					t.Errorf("%s, generation %d: totals by %q, want %q", name, generation, got, c.want)
				}
			}
			n := len(db.catalogue.totalSets)
			if generation == 0 {
				sets = n
			} else if n != sets && !c.fleet.keepsAddresses && !c.fleet.keepsNames { // their nodes or label sets gain series
				t.Errorf("%s: %d sets of totals after a roll-out, %d before", name, n, sets)
			}
		}
	}
}

func TestTotals_CountOnlyLabelSetsThatAreLiveTogether(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat7, 0)
	deploy := func(hour, replicas int) {
		db.add(podFleet{replicas: []int{replicas}}.deltas(hour, 3600*int64(hour), 3600*int64(hour)+3590)...)
		mustFlush(t, db.DB)
	}
	for hour := range 10 {
		deploy(hour, 2)
	}
	if n := db.Stats().Totals; n != 1 {
		t.Errorf("%d totals for 2 replicas, want only that of the name", n)
	}
	for i, replicas := range []int{20, 20, 20, 20, 20, 20, 1, 1} { // growth counts at once, and a quiet night does not
		deploy(10+i, replicas)
		if labelsAcrossTargets(db.DB) == "" {
			t.Errorf("no totals across targets in hour %d, with %d replicas", 10+i, replicas)
		}
	}
}

func TestTotals_AcrossTargetsServeAnyFiltersFromFormat7On(t *testing.T) {
	db, fleet := newFleetDB(t, manualFlush(t), ClusterFormat6, 0), podFleet{replicas: []int{5, 5, 5, 5}}
	q := window.Query{Metric: `lat{code!="0",route="/1"}`, GroupBy: []string{"job"}, Span: spanOf(0, 60)}
	expect := func(when string, want int) {
		t.Helper()
		mustFlush(t, db.DB)
		mustBuild(t, db.DB)
		if r, err := db.Check(ctx, nil); err != nil || len(r.Damaged) > 0 {
			t.Fatalf("%s: Check: %v, %v", when, r.Damaged, err)
		}
		if got := rowsRead(ctx, t, db.DB, q); got != want {
			t.Errorf("%s: %d rows read, want %d", when, got, want)
		}
	}
	db.add(fleet.deltas(0, 0)...)
	expect("format 6", 2*20)
	db.apply(Entry{Kind: KindFormat, Format: ClusterFormat7})
	expect("format 7", 2*4)
	db.DB = mustOpen(t, streamTo(t, db.DB), manualFlush(t))
	db.add(fleet.deltas(1, 10)...)
	expect("after a restart and a roll-out", 2*2*4)
	db.apply(Entry{Kind: KindDelete, Deletion: &Deletion{Metric: `lat{pod="p1-0",*}`, Span: allTime}})
	expect("after a delete", 2*2*4)

	fleet.labels = func(_, pod, _ int) string { return fmt.Sprintf(`canary="%t",`, pod%5 == 0) }
	db.add(fleet.deltas(2, 20)...)
	q.Metric = `lat{canary="false",code!="0",route="/1"}`
	expect("with a new label", 2*4)
}
