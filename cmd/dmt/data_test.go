package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/big"
	"strings"
	"sync"
	"testing"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv/dataset"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Accuracy targets at precision 7: the worst relative error of one median, and the mean error over
// all medians of a file.
const (
	worstError = 0.0055
	meanError  = 0.0014
)

// expected is a dataset.Summary in the types of the client.
type expected struct {
	scope, node  string
	span         window.Span
	count        uint64
	min, max     sketch.Number
	lower, upper sketch.Number // the two middle values
}

func TestLoad_RealDataAgainstExactAnswers(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	addrs := bulkCluster(t)
	c, err := client.New(strings.Split(addrs, ","), client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close(t.Context()) }) // the client has no buffered values to lose
	dataset.Each(t, func(t *testing.T, set *dataset.Set) {
		var out, stderr lineBuffer
		args := []string{"load", set.File(t), "--metric", set.Name, "--addr", addrs}
		if code := run(t.Context(), args, cli.Streams{Out: &out, Err: &stderr}); code != cli.ExitOK {
			t.Fatalf("load exits with %d: %s", code, &stderr)
		}
		checkOutliers(t, c, window.Metric(set.Name), measurementsOf(set))
		awaitFlush(t, c)
		checkAll(t, c, window.Metric(set.Name), expectedOf(set))
	})
}

// awaitFlush waits until the member that c queries has little data left in memory. A query
// sorts all unflushed buckets of its metric, which is slow after a load that spans years.
func awaitFlush(t *testing.T, c *client.Client) {
	t.Helper()
	err := await("a flush", func() error {
		st, err := c.Status(t.Context())
		if err == nil && st.HeadBytes > 64<<10 {
			err = fmt.Errorf("%d bytes are in memory", st.HeadBytes)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// checkAll queries every expected result and checks its accuracy.
func checkAll(t *testing.T, c *client.Client, metric window.Metric, want []expected) {
	t.Helper()
	var (
		mu         sync.Mutex // guards sum, worst and measured
		sum, worst float64
		measured   int

		work    = make(chan expected)
		workers sync.WaitGroup
	)
	for range 4 {
		workers.Go(func() {
			for e := range work {
				off, err := e.check(t.Context(), c, metric)
				if err != nil {
					t.Errorf("%s %s %v: %v", e.scope, e.node, e.span, err)
				}
				if math.IsNaN(off) {
					continue
				}
				mu.Lock()
				measured++
				sum += off
				worst = max(worst, off)
				mu.Unlock()
			}
		})
	}
	for _, e := range want {
		work <- e
	}
	close(work)
	workers.Wait()
	if measured == 0 {
		t.Fatalf("%s: no median was measured", metric)
	}
	mean := sum / float64(measured)
	t.Logf("%s: %d results, %d with a relative error: worst %.4f %%, mean %.4f %%", metric, len(want), measured, 100*worst, 100*mean)
	if worst > worstError || mean > meanError {
		t.Errorf("worst error %.4f %%, mean %.4f %%; want at most %.2f %% and %.2f %%", 100*worst, 100*mean, 100*worstError, 100*meanError)
	}
}

// check runs the query for e and returns the relative error of the median. That is NaN if the
// median is zero or lies between values of different signs, where no accuracy is claimed.
func (e expected) check(ctx context.Context, c *client.Client, metric window.Metric) (float64, error) {
	// Only the global and per-node spans may be unaligned. They start and end with the data, so
	// their outer buckets hold nothing else.
	if !e.span.Aligned(window.TenSeconds) && e.scope != "global" && e.scope != "node" {
		return math.NaN(), errors.New("span is not aligned to buckets: the expected data has an unknown scope")
	}
	q := window.Query{Metric: metric, Span: e.span}
	if e.node != window.AllNodes {
		q.Nodes = []string{e.node}
	}
	answer, err := c.Query(ctx, q)
	if err != nil {
		return math.NaN(), err
	}
	got, ok := answer.Median()
	if !ok {
		return math.NaN(), fmt.Errorf("%d results, want 1", len(answer.Results))
	}
	if r := answer.Results[0]; r.Count != e.count || r.Min != e.min || r.Max != e.max {
		return math.NaN(), fmt.Errorf("count %d, min %v, max %v; want %d, %v, %v", r.Count, r.Min, r.Max, e.count, e.min, e.max)
	}
	if !inInterval(got, e.lower, e.upper) {
		return math.NaN(), fmt.Errorf("interval [%v, %v] does not hold the median of %v and %v", got.Lower, got.Upper, e.lower, e.upper)
	}
	lower, upper := e.lower.Float64(), e.upper.Float64()
	if lower*upper <= 0 {
		return math.NaN(), nil
	}
	return relativeError(got.Float64(), lower+(upper-lower)/2), nil
}

// inInterval reports whether the exact mean of two values lies in the interval of e, using exact
// arithmetic.
func inInterval(e sketch.Estimate, lower, upper sketch.Number) bool {
	sum := new(big.Rat).Add(rational(lower), rational(upper))
	two := big.NewRat(2, 1)
	return new(big.Rat).Mul(two, rational(e.Lower)).Cmp(sum) <= 0 && sum.Cmp(new(big.Rat).Mul(two, rational(e.Upper))) <= 0
}

func rational(n sketch.Number) *big.Rat {
	if i, ok := n.Int64(); ok {
		return new(big.Rat).SetInt64(i)
	}
	return new(big.Rat).SetFloat64(n.Float64())
}

func expectedOf(set *dataset.Set) []expected {
	var all []expected
	for _, s := range set.Summaries {
		all = append(all, expected{
			scope: s.Scope, node: s.Node, count: s.Count, span: window.Span{From: s.From, To: s.To},
			min: numberOf(s.Min), max: numberOf(s.Max),
			lower: numberOf(s.Lower), upper: numberOf(s.Upper),
		})
	}
	return all
}

// relativeError returns |got - want| / |want|, or 0 if want is 0.
func relativeError(got, want float64) float64 {
	if want == 0 {
		return 0
	}
	return math.Abs(got-want) / math.Abs(want)
}

func numberOf(v float64) sketch.Number {
	n, err := sketch.Float(v)
	if err != nil {
		panic(err)
	}
	return n
}
