package ingest

import (
	"crypto/rand"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
)

// pooledProducer is a producer of this member's own that one request uses at a time.
type pooledProducer struct {
	id   storage.ProducerID
	next uint64
	used time.Time
}

// producerIdleTime is how long an unused lane is kept: far below the seven days after
// which the cluster forgets a producer and would refuse its next number.
const producerIdleTime = time.Hour

// producerPool keeps the free ones, the last used on top, so that there are only as
// many producers as there were requests at once.
type producerPool struct {
	now func() time.Time

	mu   sync.Mutex // guards free
	free []*pooledProducer
}

func (p *producerPool) get() *pooledProducer {
	p.mu.Lock()
	defer p.mu.Unlock()
	for n := len(p.free); n > 0; n = len(p.free) {
		top := p.free[n-1]
		p.free = p.free[:n-1]
		if p.now().Sub(top.used) < producerIdleTime {
			return top
		}
	}
	fresh := &pooledProducer{next: 1}
	// Never fails: crypto/rand ends the process if the system has no entropy.
	_, _ = rand.Read(fresh.id[:])
	return fresh
}

// put returns a lane whose number is settled. One whose fate is unknown is
// never used again: its number may still be counted.
func (p *producerPool) put(used *pooledProducer, resolved bool) {
	if !resolved {
		return
	}
	used.next++
	used.used = p.now()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.free = append(p.free, used)
}
