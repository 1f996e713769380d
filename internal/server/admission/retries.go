package admission

import (
	"hash/maphash"
	"sync"
	"time"
)

// A retryTable starts a new generation after retryGenerationAge, which is longer than the back-off of
// common clients, or at maxRetriesPerGeneration entries, which take about 3 MiB.
const (
	retryGenerationAge      = time.Minute
	maxRetriesPerGeneration = 50_000
)

// writeFingerprint identifies a write across its attempts. The clients of all protocols resend the
// same bytes, so they need not mark their retries. A collision only changes the order of a queue.
type writeFingerprint uint64

var fingerprintSeed = maphash.MakeSeed()

// fingerprintOf hashes the first chunk of a body, which is read even if the buffers are full.
func fingerprintOf(b *bodyBuffer) writeFingerprint {
	return writeFingerprint(maphash.Bytes(fingerprintSeed, b.chunks[0][:min(b.sizeBytes, chunkBytes)]))
}

// retryTable remembers when failed writes first arrived, so that a retry keeps its place in the
// queues. It holds two generations of entries, and so forgets writes that are never retried.
type retryTable struct {
	mu                sync.Mutex // guards the fields below
	current, previous map[writeFingerprint]time.Time
	currentSince      time.Time
}

// remember records the first arrival of a write that has failed.
func (t *retryTable) remember(write writeFingerprint, firstArrival time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Since(t.currentSince) > retryGenerationAge || len(t.current) >= maxRetriesPerGeneration {
		t.previous, t.current, t.currentSince = t.current, make(map[writeFingerprint]time.Time), time.Now()
	}
	t.current[write] = firstArrival
}

// remove forgets a write, and returns its first arrival if it has failed before.
func (t *retryTable) remove(write writeFingerprint) (firstArrival time.Time, isRetry bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if firstArrival, isRetry = t.current[write]; !isRetry {
		firstArrival, isRetry = t.previous[write]
	}
	delete(t.current, write)
	delete(t.previous, write)
	return firstArrival, isRetry
}
