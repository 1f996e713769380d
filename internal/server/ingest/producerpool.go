package ingest

import (
	"crypto/rand"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
)

// pooledProducer is a producer owned by this member. One request uses it at a time.
type pooledProducer struct {
	id   storage.ProducerID
	next uint64
	used time.Time
}

// producerIdleTime is how long an unused producer is kept. It is far below the seven
// days after which the cluster forgets the producer and rejects its next number.
const producerIdleTime = time.Hour

// producerPool is a stack of idle producers, so there are only as many as there were
// concurrent requests.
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

// put returns a producer to the pool. If the outcome of its batch is unknown, the
// producer is discarded, because that sequence number may still be committed.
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
