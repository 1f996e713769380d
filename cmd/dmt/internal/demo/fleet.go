package demo

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// fleet simulates nodes that measure their clock offset. Some offsets are negative, most are small
// and a few are large. The busiest node reports about a thousand times as often as the quietest.
type fleet struct {
	random *rand.Rand
	nodes  []simulatedNode

	elapsed        time.Duration // simulated time so far
	sortedValues   []int64       // all values up to the last call to median, sorted
	unsortedValues []int64       // values added since the last call to median
}

type simulatedNode struct {
	handle          *client.Handle
	valuesPerSecond float64
	meanValue       float64
	valueStdDev     float64
	// number of values that are due but not yet generated; a fraction carries over to the next
	// simulation step
	valuesDue float64
}

// newFleet creates nodes with random rates and distributions. The average rate is 100 values per
// second, or less if the raw values would exceed maxValues.
func newFleet(a *options) *fleet {
	f := &fleet{random: rand.New(rand.NewPCG(a.seed, 1)), nodes: make([]simulatedNode, a.nodeCount)}
	var sum float64
	for i := range f.nodes {
		n := &f.nodes[i]
		n.valuesPerSecond = math.Exp(f.random.NormFloat64() * 1.2)
		n.meanValue = math.Exp(8 + f.random.NormFloat64()*1.5)
		n.valueStdDev = n.meanValue * (0.05 + 0.3*f.random.Float64())
		if f.random.Float64() < 0.3 {
			n.meanValue = -n.meanValue
		}
		sum += n.valuesPerSecond
	}
	total := min(100*float64(a.nodeCount), maxValues/a.duration.Seconds())
	for i := range f.nodes {
		f.nodes[i].valuesPerSecond *= total / sum
	}
	return f
}

// createRecorders creates a recorder on c for every node.
func (f *fleet) createRecorders(c *client.Client) {
	for i := range f.nodes {
		f.nodes[i].handle = c.Recorder(fmt.Sprintf("node-%04d", i), client.RecorderOptions{}).Metric(metric)
	}
}

// advance generates each node's values up to the simulated time now.
func (f *fleet) advance(now time.Duration) {
	seconds := (now - f.elapsed).Seconds()
	f.elapsed = now
	drift := 1 + 0.2*math.Sin(now.Seconds()/5)
	for i := range f.nodes {
		n := &f.nodes[i]
		for n.valuesDue += n.valuesPerSecond * seconds; n.valuesDue >= 1; n.valuesDue-- {
			v := int64(n.meanValue*drift + n.valueStdDev*f.random.NormFloat64())
			n.handle.AddInt(v)
			f.unsortedValues = append(f.unsortedValues, v)
		}
	}
}

func (f *fleet) count() uint64 { return uint64(len(f.sortedValues) + len(f.unsortedValues)) }

// median returns the exact median so far. For an even count, it is the mean of the two middle
// values.
func (f *fleet) median() sketch.Number {
	slices.Sort(f.unsortedValues)
	f.sortedValues = mergeSorted(f.sortedValues, f.unsortedValues)
	f.unsortedValues = f.unsortedValues[:0]
	n := len(f.sortedValues)
	if n == 0 {
		return sketch.Int(0)
	}
	// The values are far below 2^52, so this is exact.
	m, err := sketch.Float((float64(f.sortedValues[(n-1)/2]) + float64(f.sortedValues[n/2])) / 2)
	cli.Must(err)
	return m
}

// mergeSorted merges the sorted slice b into the sorted slice a, and returns the result.
func mergeSorted(a, b []int64) []int64 {
	i, j := len(a)-1, len(b)-1
	a = append(a, b...)
	for k := len(a) - 1; j >= 0; k-- {
		if i >= 0 && a[i] > b[j] {
			a[k] = a[i]
			i--
		} else {
			a[k] = b[j]
			j--
		}
	}
	return a
}

// relativeError returns |got - want| / |want|, or 0 if want is 0.
func relativeError(got, want float64) float64 {
	if want == 0 {
		return 0
	}
	return math.Abs(got-want) / math.Abs(want)
}
