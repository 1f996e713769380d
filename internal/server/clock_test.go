package server_test

import (
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// adjustableClock is a wall clock that a test can advance.
type adjustableClock struct{ offsetNanos atomic.Int64 }

func newAdjustableClock() *adjustableClock { return &adjustableClock{} }

func (c *adjustableClock) now() time.Time          { return time.Now().Add(time.Duration(c.offsetNanos.Load())) }
func (c *adjustableClock) advance(d time.Duration) { c.offsetNanos.Add(int64(d)) }

func (c *adjustableClock) clusterOptions() clustertest.Options {
	return clustertest.Options{Raft: raftfsm.Options{Now: c.now}}
}
