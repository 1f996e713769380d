package ingest

import (
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/storage"
)

// spreadPerProducer is several times the CPU time of a request. A larger value lowers the peak load,
// and a smaller one makes values visible sooner.
const spreadPerProducer = time.Millisecond

// spreadEstimator computes the send spread: the time after the end of a bucket over which clients
// should spread their batches.
//
// It counts each producer once per api.SendInterval. Unlike latency or the peak rate, that count does
// not depend on when clients send or how often they retry, so the spread cannot oscillate.
type spreadEstimator struct {
	mu                sync.Mutex // guards the fields below
	intervalStart     time.Time
	producers         map[storage.ProducerID]struct{} // of the current interval, until they need api.MaxSendSpread
	current, previous time.Duration                   // the spreads that the producers of these intervals need
}

// observe counts the producers of batches.
func (e *spreadEstimator) observe(batches []*validate.Batch) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.advanceInterval()
	for _, b := range batches {
		if _, seen := e.producers[b.Data.Producer]; !seen && e.current < api.MaxSendSpread {
			e.producers[b.Data.Producer] = struct{}{}
			e.current += spreadPerProducer
		}
	}
}

// spread returns the send spread, or 0 if the clients' default is wide enough.
func (e *spreadEstimator) spread() time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.advanceInterval()
	if needed := max(e.current, e.previous); needed > api.DefaultSendSpread {
		return min(needed, api.MaxSendSpread)
	}
	return 0
}

// advanceInterval starts a new interval if the current one has ended. The caller holds mu.
func (e *spreadEstimator) advanceInterval() {
	start := time.Now().Truncate(api.SendInterval)
	switch start.Sub(e.intervalStart) {
	case 0:
		return
	case api.SendInterval:
		e.previous = e.current
	default:
		e.previous = 0
	}
	e.intervalStart, e.current, e.producers = start, 0, make(map[storage.ProducerID]struct{})
}
