package validate

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"connectrpc.com/connect"
	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/share"
	"github.com/distributed-median-tracker/dmt/storage"
)

// fakeState is an in-memory State.
type fakeState struct {
	producers      map[storage.ProducerID]bool
	metrics, nodes map[string]bool
	series         map[[2]string]bool
	streams        int
}

func newFakeState() *fakeState {
	return &fakeState{map[storage.ProducerID]bool{}, map[string]bool{}, map[string]bool{}, map[[2]string]bool{}, 0}
}

func (f *fakeState) CensusAt(int64) storage.Census { return f.Census() }

func (f *fakeState) Census() storage.Census {
	return storage.Census{Producers: len(f.producers), Metrics: len(f.metrics), Nodes: len(f.nodes), Series: len(f.series)}
}
func (f *fakeState) LiveStreams() int                         { return f.streams }
func (f *fakeState) MarkCount() int                           { return f.streams }
func (f *fakeState) KnowsProducer(id storage.ProducerID) bool { return f.producers[id] }
func (f *fakeState) Knows(m, n string) (metric, node, series bool) {
	return f.metrics[m], f.nodes[n], f.series[[2]string{m, n}]
}

func (f *fakeState) Shares() share.Index { return hugeShares{} }

// hugeShares is a share.Index in which every name is too large for the reserve.
type hugeShares struct{ share.Index }

func (hugeShares) Sizes(share.Kind, string, share.Source) share.Sizes {
	return share.Sizes{Name: 1 << 30}
}

func (f *fakeState) apply(list []*Batch) {
	for _, c := range list {
		f.producers[c.Data.Producer] = true
		for _, d := range c.Data.Deltas {
			f.metrics[d.Metric], f.nodes[d.Node], f.series[[2]string{d.Metric, d.Node}] = true, true, true
		}
	}
}

func codeOf(err error) (connect.Code, string) {
	if err == nil {
		return 0, ""
	}
	d, _ := api.FromError(err)
	return connect.CodeOf(err), d.GetReason()
}

// Requests overlap, fail and succeed in any order. No limit is exceeded, known
// series always pass, and no reservation leaks.
func TestLimiter_NeverExceedsAndAcceptsKnownSeries(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		small := rapid.Int64Range(1, 12)
		l := Limits{Producers: small.Draw(t, "producers"), Metrics: small.Draw(t, "metrics"), Nodes: small.Draw(t, "nodes"), Series: small.Draw(t, "series")}
		c, state := NewLimiter(l), newFakeState()
		type flight struct {
			list    []*Batch
			release func(bool)
		}
		var flights []flight
		draw := func() []*Batch {
			var list []*Batch
			for range rapid.IntRange(1, 3).Draw(t, "batches") {
				b := &Batch{Data: storage.Batch{Producer: storage.ProducerID{byte(rapid.IntRange(0, 20).Draw(t, "producer"))}}}
				for range rapid.IntRange(0, 4).Draw(t, "deltas") {
					b.Data.Deltas = append(b.Data.Deltas, storage.Delta{
						Metric: fmt.Sprint("m", rapid.IntRange(0, 15).Draw(t, "metric")), Node: fmt.Sprint("n", rapid.IntRange(0, 15).Draw(t, "node")), Count: 1,
					})
				}
				list = append(list, b)
			}
			return list
		}
		admit := func(list []*Batch) (func(bool), error) {
			old := make([][]storage.Delta, len(list))
			for i, b := range list {
				old[i] = slices.Clone(b.Data.Deltas)
			}
			release, err := c.Reserve(state, list, BatchField)
			for i, b := range list {
				if err != nil {
					break
				}
				if len(b.Data.Deltas)+int(b.Data.Refused) != len(old[i]) || len(b.Data.RefusedEntries) != int(b.Data.Refused) || !slices.IsSorted(b.Data.RefusedEntries) {
					t.Fatalf("of %d deltas %d are left and %v rejected", len(old[i]), len(b.Data.Deltas), b.Data.RefusedEntries)
				}
				for j, d := range old[i] {
					rejected := slices.Contains(b.Data.RefusedEntries, uint32(j))
					if state.series[[2]string{d.Metric, d.Node}] && rejected {
						t.Fatalf("the known series %s %s is rejected", d.Metric, d.Node)
					}
				}
			}
			return release, err
		}
		check := func() {
			for k, n := range reportedUsage(state) {
				if n > c.limits[k] {
					t.Fatalf("%d %s, at most %d", n, limitNames[k], c.limits[k])
				}
			}
		}
		t.Repeat(map[string]func(*rapid.T){
			"send": func(*rapid.T) {
				list := draw()
				allKnown := true
				for _, b := range list {
					allKnown = allKnown && state.producers[b.Data.Producer]
				}
				release, err := admit(list)
				if err != nil {
					if code, reason := codeOf(err); allKnown || code != connect.CodeResourceExhausted || reason != "max_producers" {
						t.Fatalf("admit: %v (known producers: %v)", err, allKnown)
					}
					return
				}
				flights = append(flights, flight{list, release})
			},
			"land": func(*rapid.T) {
				if len(flights) == 0 {
					return
				}
				i := rapid.IntRange(0, len(flights)-1).Draw(t, "flight")
				f := flights[i]
				flights = slices.Delete(flights, i, i+1)
				lands := rapid.Bool().Draw(t, "lands")
				if lands {
					state.apply(f.list)
					check()
				}
				f.release(lands)
			},
		})
		for _, f := range flights {
			f.release(false)
		}
		if c.reservedWorstCase != (limitCounts{}) || c.reservedExact != (limitCounts{}) || len(c.reservedShares.sources) > 0 {
			t.Fatalf("no request is in flight, but %v and %v are reserved", c.reservedWorstCase, c.reservedExact)
		}
		// With nothing in flight, each limit can be filled exactly.
		for i := range 40 {
			b := &Batch{Data: storage.Batch{Producer: storage.ProducerID{200, byte(i)}, Deltas: []storage.Delta{{Metric: fmt.Sprint("x", i), Node: fmt.Sprint("y", i), Count: 1}}}}
			usage := reportedUsage(state)
			hasCapacity := usage[metricLimit] < l.Metrics && usage[nodeLimit] < l.Nodes && usage[seriesLimit] < l.Series
			release, err := c.Reserve(state, []*Batch{b}, BatchField)
			if (err == nil) != (usage[producerLimit] < l.Producers) {
				t.Fatalf("admit with %v of %v: %v", usage, c.limits, err)
			}
			if err != nil {
				break
			}
			if (len(b.Data.Deltas) == 1) != hasCapacity {
				t.Fatalf("admit with %v of %v leaves %d deltas", usage, c.limits, len(b.Data.Deltas))
			}
			state.apply([]*Batch{b})
			release(true)
		}
	})
}

func TestBatch_FilterKeepsClientIndexes(t *testing.T) {
	// Entries 0 and 4 of the client's seven entries are already rejected.
	c := &Batch{Data: storage.Batch{Refused: 2, RefusedEntries: []uint32{0, 4}}, RejectedByReason: map[string]int{"too_new": 2}}
	c.Rejections = []*dmtv1.Refusal{{Entry: 0, Reason: "too_new"}, {Entry: 4, Reason: "too_new"}}
	for _, node := range []string{"1", "2", "3", "5", "6"} {
		c.Data.Deltas = append(c.Data.Deltas, storage.Delta{Node: node})
	}
	c.filterDeltas(func(d *storage.Delta) *dmtv1.Refusal {
		if d.Node == "2" || d.Node == "6" {
			return &dmtv1.Refusal{Reason: "max_nodes"}
		}
		return nil
	})
	if want := []uint32{0, 2, 4, 6}; !slices.Equal(c.Data.RefusedEntries, want) || c.Data.Refused != 4 {
		t.Errorf("rejected %v (%d), want %v", c.Data.RefusedEntries, c.Data.Refused, want)
	}
	var left string
	for _, d := range c.Data.Deltas {
		left += d.Node
	}
	if left != "135" || c.RejectedByReason["max_nodes"] != 2 || c.RejectedByReason["too_new"] != 2 {
		t.Errorf("left %s, reasons %v", left, c.RejectedByReason)
	}
	for i, want := range []string{"too_new", "max_nodes", "too_new", "max_nodes"} {
		if r := c.Rejections[i]; r.Reason != want || r.Entry != uint32(2*i) {
			t.Errorf("rejection %d = %v, want %s of entry %d", i, r, want, 2*i)
		}
	}
}

// Forged counts cannot exhaust the cluster's total, and realistic counts never reach the rate
// limit.
func TestLimiter_ValueBudgetLastsForYears(t *testing.T) {
	c := NewLimiter(Limits{})
	now := time.Unix(0, 0)
	c.now, c.lastRefillAt = func() time.Time { return now }, now
	state := newFakeState()
	claim := func(n uint64) error {
		b := &Batch{Data: storage.Batch{Deltas: []storage.Delta{{Metric: "m", Node: "n", Count: n}}}}
		release, err := c.Reserve(state, []*Batch{b}, BatchField)
		if err == nil {
			release(true)
		}
		return err
	}
	if code, reason := codeOf(claim(maxBatchValues + 1)); code != connect.CodeInvalidArgument || reason != api.ReasonRange {
		t.Errorf("a batch with more than maxBatchValues: %v %s", code, reason)
	}
	var ingested uint64
	const day = 86_400
	for range day {
		for { // an abusive client takes all available tokens every second
			if err := claim(maxBatchValues); err != nil {
				if code, reason := codeOf(err); code != connect.CodeResourceExhausted || reason != reasonValueRate {
					t.Fatalf("claim: %v %s", code, reason)
				}
				break
			}
			ingested += maxBatchValues
		}
		now = now.Add(time.Second)
	}
	if years := float64(storage.MaxTotal) / float64(ingested) / 365; years < 5 {
		t.Errorf("%d values in a day: the total would overflow in %.1f years", ingested, years)
	}
	// The largest supported load continues: 100,000 sketches of 10,000 values a second.
	for range 60 {
		now = now.Add(time.Second)
		if err := claim(1e9); err != nil {
			t.Fatalf("a billion values a second after the attack: %v", err)
		}
	}
	// A failed commit refunds its tokens.
	now = now.Add(24 * time.Hour)
	for range 1000 {
		b := &Batch{Data: storage.Batch{Deltas: []storage.Delta{{Count: maxBatchValues}}}}
		release, err := c.Reserve(state, []*Batch{b}, BatchField)
		if err != nil {
			t.Fatalf("a batch that is never committed: %v", err)
		}
		release(false)
	}
}

func TestLimiter_ReservesStreamsInFlight(t *testing.T) {
	l, state := NewLimiter(Limits{Streams: 2}), newFakeState()
	state.streams = 1
	f := func(checkpoint string, wantRejected bool) func(bool) {
		t.Helper()
		b := &Batch{Stream: true, Atomic: true, Checkpoints: []storage.Mark{{Before: storage.MarkHash([]byte(checkpoint))}}}
		release, err := l.Reserve(state, []*Batch{b}, BatchField)
		if err != nil || b.Rejected() != wantRejected {
			t.Fatalf("Reserve(checkpoint %q) = %v, rejected %v, want %v", checkpoint, err, b.Rejected(), wantRejected)
		}
		return release
	}
	release := f("", false)
	f("", true)(false)
	f("known", false)(true)
	salvaged := &Batch{Stream: true, Checkpoints: []storage.Mark{{}}}
	releaseSalvaged, err := l.Reserve(state, []*Batch{salvaged}, BatchField)
	if err != nil || len(salvaged.Rejections) > 0 {
		t.Fatalf("Reserve(salvaged stream) = %v, %v, want it accepted at the limit", salvaged.Rejections, err)
	}
	releaseSalvaged(false)
	release(false)
	f("", false)
}
