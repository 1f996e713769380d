// Package throttle limits how often messages are logged, and how often loops run.
package throttle

import (
	"sync"
	"time"
)

// Limiter counts the messages of each key. It never forgets a key, so the caller must bound their
// number. The zero value is ready, and safe for concurrent use.
type Limiter[K comparable] struct {
	mu      sync.Mutex // guards periods
	periods map[K]period
}

type period struct {
	end                 time.Time
	allowed, suppressed int
}

// Allow reports whether a message may be logged now, which is once per interval for each key.
func (l *Limiter[K]) Allow(key K, interval time.Duration) bool {
	_, ok := l.AllowN(key, 1, interval)
	return ok
}

// AllowN allows n messages per interval for each key. An interval starts with its first message. With
// an allowed message, AllowN returns how many were suppressed since the previous one.
func (l *Limiter[K]) AllowN(key K, n int, interval time.Duration) (suppressed int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.periods == nil {
		l.periods = make(map[K]period)
	}
	p := l.periods[key]
	if now := time.Now(); !now.Before(p.end) {
		suppressed, p = p.suppressed, period{end: now.Add(interval)}
	}
	if ok = p.allowed < n; ok {
		p.allowed++
	} else {
		p.suppressed++
	}
	l.periods[key] = p
	return suppressed, ok
}
