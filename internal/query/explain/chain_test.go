package explain

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// chain simulates the client calls of 40 services. Each operation calls up to three of later services, and waits for them.
type chain struct {
	rng        *rand.Rand
	operations []operation // by service, then by number
}

type operation struct {
	service int
	work    float64 // the median of its own time, in milliseconds
	calls   []int   // indexes of operations
}

const (
	chainServices        = 40
	operationsPerService = 3
	entryOperations      = 24
)

func newChain(seed uint64) *chain {
	c := &chain{rng: rand.New(rand.NewPCG(seed, 7))}
	total := chainServices * operationsPerService

	for i := range total {
		o := operation{service: i / operationsPerService, work: 5 * math.Exp(c.rng.NormFloat64())}
		later := (o.service + 1) * operationsPerService
		for range c.rng.IntN(4) {
			if later < total {
				o.calls = append(o.calls, later+c.rng.IntN(total-later))
			}
		}
		c.operations = append(c.operations, o)
	}
	return c
}

// A fault returns the time of a call to the faulty service, without its own calls.
type fault func(work float64) float64

// run returns the series of one window. The popular entry operations get some hundred requests, and the rare ones few or
// none. Each service drifts by about 12 %, and one in ten has a burst that makes a tenth of the window ten times slower.
func (c *chain) run(faulty int, slowDown fault) (list []rawSeries) {
	var drift, burstStart [chainServices]float64
	for i := range drift {
		drift[i] = math.Exp(0.12 * c.rng.NormFloat64())
		burstStart[i] = 10 * c.rng.Float64() // the window lasts from 0 to 1
	}

	index := make(map[[2]int]int)
	var call func(caller, op int, at float64) float64
	call = func(caller, op int, at float64) float64 {
		o := c.operations[op]
		elapsed := o.work * drift[o.service] * math.Exp(0.5*c.rng.NormFloat64())
		if since := at - burstStart[o.service]; since > 0 && since < 0.1 {
			elapsed *= 10
		}
		if o.service == faulty {
			elapsed = slowDown(elapsed)
		}
		for _, next := range o.calls {
			elapsed += call(o.service, next, at)
		}

		key := [2]int{caller, op}
		if _, ok := index[key]; !ok {
			index[key] = len(list)
			l := labels{"node": fmt.Sprint("s", caller), "peer": fmt.Sprint("s", o.service), "op": fmt.Sprint(op)}
			list = append(list, rawSeries{labels: l})
		}
		list[index[key]].values = append(list[index[key]].values, elapsed)
		return elapsed
	}

	for op := range entryOperations {
		requests := 200 / math.Pow(float64(1+op), 1.5) * math.Exp(0.5*c.rng.NormFloat64())
		for range int(requests * 2 * c.rng.Float64()) {
			call(-1, op, c.rng.Float64())
		}
	}
	return list
}

// pickService returns a service that gets at least 20 calls in a window.
func (c *chain) pickService(window []rawSeries) int {
	calls := make(map[string]int)
	for _, s := range window {
		calls[s.labels["peer"]] += len(s.values)
	}

	for _, service := range c.rng.Perm(chainServices) {
		if calls[fmt.Sprint("s", service)] >= 20 {
			return service
		}
	}
	return 0
}

// selectsCallsTo reports whether 80 % of the values that a selector selects are calls to a service.
func selectsCallsTo(selector labels, service int, window []rawSeries) bool {
	var calls tally
	for _, s := range window {
		if !selector.selects(s.labels) {
			continue
		}
		calls.tries += len(s.values)
		if s.labels["peer"] == fmt.Sprint("s", service) {
			calls.hits += len(s.values)
		}
	}
	return 5*calls.hits >= 4*calls.tries
}

func TestMovers_CallChains(t *testing.T) {
	testenv.Long(t)
	faults := []fault{
		func(work float64) float64 { return work + 300 },
		func(work float64) float64 { return work * 20 },
	}

	var right, listed tally
	for seed := range uint64(40 * *incidents) {
		c := newChain(seed)
		past := c.run(-1, nil)
		quiet := explainRaw(t, 0.5, [2][]rawSeries{past, c.run(-1, nil)}, nil)
		listed.add(len(quiet.Movers) > 0)

		service := c.pickService(past)
		incident := c.run(service, faults[seed%2])
		movers := explainRaw(t, 0.5, [2][]rawSeries{past, incident}, nil).Movers
		right.add(len(movers) > 0 && selectsCallsTo(moverConditions(movers[0]), service, incident))
	}

	t.Logf("first mover right %v, listed without a fault %v", right, listed)
	if 4*right.hits < 3*right.tries || 10*listed.hits > listed.tries {
		t.Error("want at least 75 % right, and at most 10 % listed without a fault")
	}
}
