package ingest

import (
	"crypto/rand"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
)

// pooledProducer is a producer that this member uses for AddValues requests without an idempotency
// key. Only one request uses it at a time.
type pooledProducer struct {
	id         storage.ProducerID
	nextSeq    uint64
	lastUsedAt time.Time
}

// maxProducerIdleTime is how long an unused producer stays in the pool. It is far below the seven days
// after which the cluster expires the producer and rejects its next sequence number.
const maxProducerIdleTime = time.Hour

// producerPool is a stack of idle producers. Reusing the most recently used producer keeps the
// number of active producers as low as the number of concurrent requests.
type producerPool struct {
	now func() time.Time

	mu            sync.Mutex // guards idleProducers
	idleProducers []*pooledProducer
}

func (p *producerPool) get() *pooledProducer {
	p.mu.Lock()
	defer p.mu.Unlock()
	for n := len(p.idleProducers); n > 0; n = len(p.idleProducers) {
		top := p.idleProducers[n-1]
		p.idleProducers = p.idleProducers[:n-1]
		if p.now().Sub(top.lastUsedAt) < maxProducerIdleTime {
			return top
		}
	}
	fresh := &pooledProducer{nextSeq: 1}
	// Never fails: crypto/rand ends the process if the system has no entropy.
	_, _ = rand.Read(fresh.id[:])
	return fresh
}

// put returns a producer to the pool after use. Pass false for resolved if the producer's last
// batch may still be committed. The producer is then discarded, because its next sequence number is
// uncertain.
func (p *producerPool) put(used *pooledProducer, resolved bool) {
	if !resolved {
		return
	}
	used.nextSeq++
	used.lastUsedAt = p.now()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idleProducers = append(p.idleProducers, used)
}
