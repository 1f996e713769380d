package querycmd

import (
	"errors"
	"iter"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestRanking_KeepsTheTopOfAStream(t *testing.T) {
	var r Ranking
	cmd := new(cobra.Command)
	r.Flags(cmd)
	if err := cmd.ParseFlags([]string{"--top", "3"}); err != nil {
		t.Fatal(err)
	}

	q := window.Query{ByNode: true, Quantiles: []float64{0.5}}
	if err := r.Apply(&q); err != nil {
		t.Fatal(err)
	}

	// Nodes 99, 199 and so on share the largest value, and that of 499 is only a lower bound.
	source := func(window.Query) iter.Seq2[window.Answer, error] {
		return func(yield func(window.Answer, error) bool) {
			for i := range 1000 {
				e := sketch.Estimate{Value: sketch.Int(int64(i % 100)), OpenAbove: i == 499}
				result := window.Result{Node: strconv.Itoa(i), Estimates: []window.QuantileEstimate{{Q: 0.5, Estimate: e}}}
				if !yield(window.Answer{Results: []window.Result{result}}, nil) {
					return
				}
			}
		}
	}
	answer, groups, err := r.Query(source, q)

	var nodes []string
	for _, result := range answer.Results {
		nodes = append(nodes, result.Node)
	}
	if want := []string{"499", "99", "199"}; err != nil || groups != 1000 || !slices.Equal(nodes, want) {
		t.Errorf("Query = %v of %d, %v, want %v of 1000", nodes, groups, err, want)
	}
	if held := cap(answer.Results); held > 20 {
		t.Errorf("Query held %d results, want at most 20", held)
	}
}

// All nodes have the same median and maximum, but the last has the highest mean. The source rejects a query with
// statistics if it has an error for that.
func TestRanking_BreaksTiesByTheMean(t *testing.T) {
	f := func(flag string, q window.Query, rejection error, want string) {
		t.Helper()
		var r Ranking
		cmd := new(cobra.Command)
		r.Flags(cmd)
		q.ByNode = true
		q.Quantiles = []float64{0.5}
		if err := errors.Join(cmd.ParseFlags([]string{"--top=1", flag}), r.Apply(&q)); err != nil {
			t.Fatal(err)
		}

		source := func(q window.Query) iter.Seq2[window.Answer, error] {
			return func(yield func(window.Answer, error) bool) {
				if len(q.Stats) > 0 && rejection != nil {
					yield(window.Answer{}, rejection)
					return
				}

				var answer window.Answer
				for i, node := range []string{"a", "b", "slow"} {
					values := sketch.NewAccumulator(sketch.DefaultPrecision)
					s := sketch.New(sketch.DefaultPrecision)
					s.AddIntN(1, uint64(10-i))
					s.AddIntN(100, uint64(1+i))
					values.Merge(s)

					result := window.Result{Node: node}
					q.Describe(&result, values)
					answer.Results = append(answer.Results, result)
				}
				yield(answer, nil)
			}
		}
		answer, groups, err := r.Query(source, q)
		if err != nil || groups != 3 || len(answer.Results) != 1 || answer.Results[0].Node != want || len(answer.Results[0].Stats) != len(q.Stats) {
			t.Errorf("Query with %s = %+v of %d, %v, want %s with %d statistics", flag, answer.Results, groups, err, want, len(q.Stats))
		}
	}
	f("--sort=p50", window.Query{}, nil, "slow")
	f("--sort=max", window.Query{}, nil, "slow")
	f("--sort=p50", window.Query{Stats: []window.Stat{{Kind: window.Mean}, {Kind: window.Sum}}}, nil, "slow")

	f("--sort=p50", window.Query{}, &client.RefusedError{Reason: window.ReasonTooMany}, "a")
	f("--sort=p50", window.Query{}, &window.InputError{Reason: window.ReasonTooMany}, "a")
	f("--sort=p50", window.Query{Vote: window.PerNode}, errors.New("votes allow no statistics"), "a")
	f("--sort=count", window.Query{}, errors.New("counts need no mean"), "a")
	f("--sort=p80", window.Query{}, errors.New("an order without ties needs no mean"), "slow")
}

// rankTies asks for the first two of 10,000 nodes. Node 0 has the highest median, and the next ones tie for the second
// place, with ascending means. It returns the winners, and the queries that it took.
func rankTies(t testing.TB, tied int, span window.Span) (winners []string, queries []window.Query) {
	var r Ranking
	cmd := new(cobra.Command)
	r.Flags(cmd)
	q := window.Query{ByNode: true, Quantiles: []float64{0.5}, Span: span, Exclude: []string{"x*"}}
	if err := errors.Join(cmd.ParseFlags([]string{"--top=2"}), r.Apply(&q)); err != nil {
		t.Fatal(err)
	}

	source := func(q window.Query) iter.Seq2[window.Answer, error] {
		queries = append(queries, q)
		if _, err := q.NodeSyntax.Check(q.Nodes); err != nil {
			t.Errorf("a member would reject query %d: %v", len(queries), err)
		}
		return func(yield func(window.Answer, error) bool) {
			for n := range 10000 {
				i := (n + 5000) % 10000 // the first nodes tie for a place that they lose later
				result := window.Result{Node: strconv.Itoa(i)}
				if q.Nodes != nil && !slices.Contains(q.Nodes, result.Node) {
					continue
				}

				median := int64(1)
				if i <= tied {
					median = 3 - int64(min(i, 1))
				}
				s := sketch.New(sketch.DefaultPrecision)
				s.AddIntN(median, 5)
				s.AddIntN(int64(10+i), 1)
				q.Describe(&result, s)
				if !yield(window.Answer{Span: window.Span{From: 0, To: 20}, Results: []window.Result{result}}, nil) {
					return
				}
			}
		}
	}
	answer, groups, err := r.Query(source, q)
	if err != nil || groups != 10000 {
		t.Fatalf("Query has %d groups, %v, want 10000", groups, err)
	}
	for _, result := range answer.Results {
		winners = append(winners, result.Node)
	}
	return winners, queries
}

func TestRanking_ReadsOnlyTheContendersAgain(t *testing.T) {
	for tied, wantListed := range map[int]int{5: 6, maxContenders - 1: maxContenders, maxContenders: 0, 9999: 0} {
		winners, queries := rankTies(t, tied, window.Span{From: 1, To: 19})
		if want := []string{"0", strconv.Itoa(tied)}; !slices.Equal(winners, want) || len(queries) != 2 {
			t.Fatalf("%d ties: winners are %v after %d queries, want %v after 2", tied, winners, len(queries), want)
		}

		q := queries[1]
		if len(q.Nodes) != wantListed || (q.NodeSyntax == window.LiteralNodes) != (wantListed > 0) || q.Span.To != 20 {
			t.Errorf("%d ties: second query lists %d nodes as %v in %v, want %d names until 20", tied, len(q.Nodes), q.NodeSyntax, q.Span, wantListed)
		}
	}
}

// All time reaches from the first to the last value of the selected nodes, so that of the contenders may be shorter.
func TestRanking_ReadsTheContendersInTheWindowOfAllNodes(t *testing.T) {
	_, queries := rankTies(t, 5, window.Span{})
	if got, want := queries[1].Span, (window.Span{From: 0, To: 20}); got != want {
		t.Errorf("second query of all time has the span %v, want %v", got, want)
	}
}

func BenchmarkRanking(b *testing.B) {
	for _, tied := range []int{1, 10, 9999} {
		b.Run("tied="+strconv.Itoa(tied), func(b *testing.B) {
			for b.Loop() {
				rankTies(b, tied, window.Span{})
			}
		})
	}
}

func TestWithoutSteps_FindsTheWindowFromOneSeries(t *testing.T) {
	zone := window.ZoneOf(time.FixedZone("+01:00", 3600))
	moved := window.Span{To: 86400}
	source := func(q window.Query) iter.Seq2[window.Answer, error] {
		if len(q.OnlySeries) != 1 || len(q.OnlySeries[0].Values) != len(q.GroupBy) {
			t.Errorf("OnlySeries = %q, want one valid series", q.OnlySeries)
		}
		return func(yield func(window.Answer, error) bool) {
			yield(window.Answer{Span: moved, UTCUntil: moved.To}, client.ErrNoData)
		}
	}

	q := window.Query{Span: window.Span{From: 1, To: 2}, CalendarStep: window.Monthly, Zone: zone, GroupBy: []string{"route"}}
	if got, err := withoutSteps(source, q); err != nil || got.Span != moved || got.OnlySeries != nil {
		t.Errorf("withoutSteps = %+v, %v, want all series in %v", got, err, moved)
	}
}

func TestChooseSeries_AsksForAllBeyondTheLimit(t *testing.T) {
	for winners, want := range map[int]int{window.MaxOnlySeries: window.MaxOnlySeries, window.MaxOnlySeries + 1: 0} {
		if got := len(chooseSeries(nil, make([]window.Result, winners), nil)); got != want {
			t.Errorf("chooseSeries lists %d of %d winners, want %d", got, winners, want)
		}
	}
}
