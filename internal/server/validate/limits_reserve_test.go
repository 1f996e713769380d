package validate

import (
	"fmt"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/share"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestFitsReserve_Bounds(t *testing.T) {
	type prefixes = [share.MaxPrefixes]int
	for _, c := range []struct {
		sizes   share.Sizes
		ceiling int64 // the first usage at which the item is rejected
	}{
		{share.Sizes{}, 1500},
		{share.Sizes{Name: 200}, 1400},
		{share.Sizes{Name: 499}, 1251},
		{share.Sizes{Name: 500}, 1000},
		{share.Sizes{Source: 499, Prefixes: prefixes{499}}, 1500},
		{share.Sizes{Source: 500}, 1250},
		{share.Sizes{Prefixes: prefixes{500, 499}}, 1250},
		{share.Sizes{Source: 500, Prefixes: prefixes{500}}, 1166},
		{share.Sizes{Source: 500, Prefixes: prefixes{500, 500, 500, 500}}, 1083},
	} {
		for used := int64(1000); used <= 1600; used++ {
			if got := fitsReserve(1000, used, c.sizes); got != (used < c.ceiling) {
				t.Fatalf("fitsReserve(1000, %d, %+v) = %t, want true below %d", used, c.sizes, got, c.ceiling)
			}
		}
	}
}

// deltasOf returns n deltas. In the formats, # is the delta's number, and @ is a word that changes after
// every 20 deltas.
func deltasOf(n int, metric, node string) (deltas []storage.Delta) {
	for i := range n {
		r := strings.NewReplacer("#", fmt.Sprint(i), "@", string(rune('a'+i/20))+"x")
		deltas = append(deltas, storage.Delta{Metric: r.Replace(metric), Node: r.Replace(node), Start: backfillNow, Count: 1})
	}
	return deltas
}

func reportsOf(deltas []storage.Delta) (pairs []string) {
	for _, d := range deltas {
		pairs = append(pairs, d.Metric, d.Node)
	}
	return pairs
}

func TestLimiter_ExplosionLeavesRoomForARollOut(t *testing.T) {
	for name, c := range map[string]struct {
		limits       Limits
		metric, node string
		alarm        string
	}{
		"one name":        {Limits{Metrics: 100}, `ads_a{path="#",code="@"}`, "a", "label sets of ads_a; .*--merge-labels ads_a:path "},
		"twenty names":    {Limits{Metrics: 100}, `ads_@{path="#"}`, "a#", `ads_\* have .*--merge-labels 'ads_\*:path' `},
		"unrelated names": {Limits{Metrics: 100}, `@{path="#"}`, "a", "rejected: fx, gx, hx and others; .*--merge-labels fx:path "},
		"ID in the name":  {Limits{Metrics: 100}, `ads_user_#`, "a#", `--ignore-metrics 'ads_user_\*' `},
		"series of paths": {Limits{Series: 100}, `ads_a{path="#"}`, "a", "series of ads_a; .*--merge-labels ads_a:path "},
		"series of pods":  {Limits{Series: 100}, `ads_a{pod="#"}`, "a#", "series of ads_a; [^-]*--max-series 220 "},
		"ID in the node":  {Limits{Nodes: 100}, `ads_@{path="#"}`, "a#", `ads_\* have [^-]*--max-nodes 270 `},
	} {
		t.Run(name, func(t *testing.T) {
			before, after := deltasOf(10, `pay{pod="old#"}`, "old#"), deltasOf(10, `pay{pod="new#"}`, "new#")
			explosion := deltasOf(400, c.metric, c.node)

			b := newBackfill(t, c.limits)
			b.wantDropped(0, reportsOf(before)...)
			commit, dropped := b.reserve(reportsOf(explosion)...)
			commit()
			b.wantDropped(0, reportsOf(after)...)

			b.send(before, nil)
			if rejected := b.send(explosion, nil); rejected < 285 || dropped < 285 {
				t.Errorf("%d values and %d reports of the explosion rejected, want at least 285", rejected, dropped)
			}
			if rejected := b.send(after, nil); rejected != 0 {
				t.Errorf("%d series of the roll-out rejected, want 0", rejected)
			}
			b.wantAlarm(c.alarm, "pay")
		})
	}
}

// wantAlarm checks that the only alarm matches a regular expression, and lacks a text.
func (b *backfill) wantAlarm(pattern, absent string) {
	b.t.Helper()
	got := b.limiter.Alarms(b.db)
	if len(got) != 1 || !regexp.MustCompile(pattern).MatchString(got[0].Text) || strings.Contains(got[0].Text, absent) {
		b.t.Errorf("Alarms = %v, want one that matches %q and lacks %q", got, pattern, absent)
	}
}

func TestLimiter_AcceptsAFullLimitInAnyShape(t *testing.T) {
	for _, metric := range []string{`m{id="#"}`, `ads_@{id="#"}`, `m#`} {
		b := newBackfill(t, Limits{Metrics: 100, Nodes: 100, Series: 100})
		deltas := deltasOf(100, metric, "n#")
		b.wantDropped(0, reportsOf(deltas)...)
		if rejected := b.send(deltas, nil); rejected != 0 {
			t.Errorf("%d of 100 series of %s rejected, want 0", rejected, metric)
		}
	}
}

// The first request is far below the limit, so the limiter does not look at its names.
func TestLimiter_BurstInFlightGetsNoReserve(t *testing.T) {
	b := newBackfill(t, Limits{Metrics: 100})
	accepted := 0
	for request := range 5 {
		batch := &Batch{Data: storage.Batch{Deltas: deltasOf(50, fmt.Sprintf(`m{id="%d-#"}`, request), "n#")}}
		if request == 1 {
			batch.Data.Deltas = deltasOf(20, `other{id="#"}`, "n#")
		}

		release, err := b.limiter.Reserve(b.db, []*Batch{batch}, BatchField)
		if err != nil {
			t.Fatal(err)
		}
		defer release(false)
		accepted += len(batch.Data.Deltas)
	}
	if accepted != 100 {
		t.Errorf("%d metrics accepted, want 100", accepted)
	}
}

func TestAlarms_BlameNoInnocentNameOrLabel(t *testing.T) {
	// An established name is larger than each of the exploding ones.
	b := newBackfill(t, Limits{Metrics: 100})
	b.send(deltasOf(30, `pay{route="#"}`, "p"), nil)
	b.wantNoAlarm()
	b.send(deltasOf(400, `@{path="#"}`, "a"), nil)
	b.wantAlarm("recently rejected: .*ex:path", "pay")
	b.limiter.now = func() time.Time { return time.Now().Add(rejectionMemory + time.Minute) }
	b.wantAlarm("30 of them are label sets of pay", "recently")

	// A company has many names, and its labels have few values.
	b = newBackfill(t, Limits{Metrics: 4000})
	for i := range minNamesWithID {
		for _, label := range "abcdefghi" {
			b.send(deltasOf(minLabelValues-1, fmt.Sprintf(`acme_%d{a="%c",b="#"}`, i, label), "n"), nil)
		}
	}
	b.wantAlarm(`acme_\* have [^-]*--max-metrics`, "--ignore")
}

func TestAlarms_NameNewRejectionsAfterAnOldIncident(t *testing.T) {
	b := newBackfill(t, Limits{Metrics: 100})
	b.send(deltasOf(400, `old_#`, "a"), nil)

	b.limiter.now = func() time.Time { return time.Now().Add(rejectionMemory + time.Minute) }
	b.send(deltasOf(100, `new{path="#"}`, "a"), nil)
	b.wantAlarm("recently rejected: new;", "and others")
}

// A member would refuse to start with such a rule.
func TestAlarms_AdviseNoInvalidMergeRule(t *testing.T) {
	for _, label := range []string{"instance", "le"} {
		b := newBackfill(t, Limits{Metrics: 100})
		b.send(deltasOf(100, `m{`+label+`="#"}`, "a"), nil)
		b.wantAlarm("remove any path or ID", "--merge-labels")
	}
}

// sizesByName is a share.Index that knows only the sizes of names.
type sizesByName struct {
	share.Index
	sizes map[string]int
}

func (s sizesByName) Sizes(_ share.Kind, name string, _ share.Source) share.Sizes {
	return share.Sizes{Name: s.sizes[name]}
}

func TestAlarms_AdviseToIgnoreOnlyLargeNames(t *testing.T) {
	index := sizesByName{sizes: map[string]int{"a": 1000, "b": 100, "c": 99}}
	c := culprits{limit: streamLimit, largest: share.Largest{Name: "a", NameSize: 1000}, rejected: []string{"b", "c"}}
	if got := c.advise(index, "raise"); !strings.Contains(got, "--ignore-metrics a,b ") {
		t.Errorf("advise = %q, want it to ignore a and b", got)
	}
}

func (b *backfill) wantNoAlarm() {
	b.t.Helper()
	if got := b.limiter.Alarms(b.db); len(got) > 0 || b.limiter.HasAlarm(b.db) {
		b.t.Errorf("Alarms = %v, HasAlarm = %t, want none", got, b.limiter.HasAlarm(b.db))
	}
}

// BenchmarkAlarms measures the text of the alarm at a default limit, and the memory of the state.
func BenchmarkAlarms(b *testing.B) {
	one := sketch.New(sketch.DefaultPrecision)
	one.AddInt(1)
	encoded, err := one.AppendBinary(nil)
	if err != nil {
		b.Fatal(err)
	}

	for _, c := range []struct {
		name, metric, node string
		series             int
	}{
		{"label sets", `ads_seconds{path="#"}`, "a", DefaultMaxMetrics},
		{"names", "ads_user_#_request_seconds", "a", DefaultMaxMetrics},
		{"nodes", "ads_seconds", "a#", DefaultMaxNodes},
	} {
		b.Run(c.name, func(b *testing.B) {
			f := newBackfill(b, Limits{})
			var names share.Tree
			for i := range c.series {
				names.Add(share.LiveSeries, window.Metric(strings.ReplaceAll(c.metric, "#", fmt.Sprint(i))).Name())
			}
			withNames := heapBytes()
			runtime.KeepAlive(&names)
			before := heapBytes()

			var deltas []storage.Delta
			for i := range c.series {
				metric, node := strings.ReplaceAll(c.metric, "#", fmt.Sprint(i)), strings.ReplaceAll(c.node, "#", fmt.Sprint(i))
				deltas = append(deltas, storage.Delta{Metric: metric, Node: node, Start: backfillNow, Sketch: encoded, Count: 1})
				if len(deltas) == 1000 {
					f.send(deltas, nil)
					deltas = nil
				}
			}
			if err := f.db.Flush(b.Context()); err != nil {
				b.Fatal(err)
			}
			state := heapBytes() - before

			for b.Loop() {
				if got := f.limiter.Alarms(f.db); len(got) != 1 {
					b.Fatalf("Alarms = %v, want one", got)
				}
			}
			b.ReportMetric(state/(1<<20), "MiB-of-state")
			b.ReportMetric((withNames-before)/(1<<20), "MiB-of-shares")
		})
	}
}

func heapBytes() float64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}
