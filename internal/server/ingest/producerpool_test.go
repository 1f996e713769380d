package ingest

import (
	"testing"
	"time"
)

func TestProducerPool_ReusesOnlyResolvedRecentProducers(t *testing.T) {
	now := time.Unix(1_700_000_000, 0)
	l := producerPool{now: func() time.Time { return now }}
	a, b := l.get(), l.get()
	if a.id == b.id || a.nextSeq != 1 {
		t.Fatalf("two concurrent requests share a producer ID: %v, %v", a, b)
	}
	l.put(a, true)
	again := l.get()
	if again.id != a.id || again.nextSeq != 2 {
		t.Errorf("get = %v, want the free producer %v with number 2", again, a.id)
	}
	// The outcome of sequence number 2 is unknown, so the producer must not be reused.
	l.put(again, false)
	if c := l.get(); c.id == a.id || c.nextSeq != 1 {
		t.Errorf("get = %v after an unresolved sequence number, want another producer", c)
	}
	l.put(b, true)
	now = now.Add(maxProducerIdleTime)
	if c := l.get(); c.id == b.id {
		t.Error("a producer is used an hour later")
	}
	if len(l.idleProducers) != 0 {
		t.Errorf("%d old producers are kept", len(l.idleProducers))
	}
}
