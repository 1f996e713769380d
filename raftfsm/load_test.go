package raftfsm

import (
	"fmt"
	"sync"
	"time"
)

// load runs producers that send batches continuously, retry each until it is acknowledged or
// rejected, and count the acknowledged values.
type load struct {
	c       *testCluster
	buckets int // buckets per batch; 0 means 1
	stop    chan struct{}
	wg      sync.WaitGroup
	seqs    [8]uint64 // last sequence number of each producer, owned by its goroutine

	mu    sync.Mutex // guards acked
	acked map[string]uint64
}

func (l *load) start(producers int) {
	// Jitter varies the interleaving, and limits the work per second of fake time.
	l.c.links.setJitter(40 * time.Millisecond)
	l.stop = make(chan struct{})
	for p := range producers {
		l.wg.Go(func() { l.produce(p) })
	}
}

func (l *load) produce(p int) {
	node := string(rune('p' + p))
	for {
		select {
		case <-l.stop:
			return
		default:
		}
		l.seqs[p]++
		b := testBatch(l.c.t, byte(p+1), l.seqs[p], node, 2)
		for i := 1; i < l.buckets; i++ {
			d := b.Deltas[0]
			d.Start += 10 * (int64(l.seqs[p])*7 + int64(i)) % 5000
			b.Deltas = append(b.Deltas, d)
		}
		if _, err := l.c.send(b); err != nil {
			l.c.t.Error(err)
			return
		}
		l.mu.Lock()
		if l.acked == nil {
			l.acked = make(map[string]uint64)
		}
		l.acked[node] += 2 * uint64(len(b.Deltas))
		l.mu.Unlock()
	}
}

func (l *load) end() { close(l.stop); l.wg.Wait() }

func (l *load) total() (sum uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, n := range l.acked {
		sum += n
	}
	return sum
}

// awaitMore waits until n more values are acknowledged.
func (l *load) awaitMore(n uint64) {
	l.c.t.Helper()
	goal := l.total() + n
	eventually(l.c.t, 20*time.Second, func() string {
		if total := l.total(); total < goal {
			return fmt.Sprintf("%d values are acknowledged, want %d", total, goal)
		}
		return ""
	})
}
