package admission

import (
	"container/list"
	"io"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

const (
	// doorMost and doorLeast bound the bytes of large writes that a member works on at
	// once. More fills the cores with batches whose turn in the log comes late, so that
	// members miss each other's heartbeats; less leaves the log without work.
	doorMost  = 4 << 20
	doorLeast = 256 << 10

	// LargeWriteBytes is the size from which a write is large. Smaller ones share what they
	// cost, see coalescer.
	LargeWriteBytes = 16 << 10

	// doorWait is how long a write waits to be let in before it is refused. It makes up
	// for callers that come back a little early, and slows down those that come back at
	// once. It is well below the time-outs of callers.
	doorWait = time.Second

	// doorPace is how long a write may take once it is let in. The member works on fewer
	// at once while they take longer.
	doorPace = 500 * time.Millisecond

	// slowBody is how long a body may take to arrive before others are let in instead.
	slowBody = 100 * time.Millisecond

	// latestReturn bounds the time after which refused callers are asked to come back.
	latestReturn = 30 * time.Second
)

// door lets in as many large writes as the log takes in doorPace. The others wait
// outside, with their bodies unread. Who has waited for too long is refused, and told
// when there is room for him: each caller another time.
//
// Every member has a door for its own clients. What it passes on is not stopped again
// at the leader's.
type door struct {
	mu      sync.Mutex // guards what follows, and the visits
	room    int64      // bytes that may be inside
	inside  int64
	took    time.Duration // by the writes that were let in, smoothed
	waiting list.List     // of *visit, in the order in which they came
	free    time.Time     // when those that were refused will have had their turns
}

func newDoor() *door { return &door{room: doorLeast, took: doorPace / 10} }

// visit is one write at the door, and its body.
type visit struct {
	io.ReadCloser
	read int64 // of the body; the reader's own

	door    *door
	size    int64         // of the body, as far as it is known
	turn    chan struct{} // closed when it is let in
	counted bool          // is part of door.inside
	late    *time.Timer   // runs from then on until the body is there
	arrived time.Time     // when it was
}

// isGuarded says whether the door is for a request: a large write of a client, or one
// of which nobody knows how large it is.
func isGuarded(r *http.Request) bool {
	return route.FromContext(r.Context()).Kind == route.Ingest && !api.IsForwarded(r.Header) &&
		(r.ContentLength < 0 || r.ContentLength >= LargeWriteBytes)
}

// enter waits until a write is let in, and returns its visit, through which its body has
// to be read and which the caller ends by leave. If there is none the write is refused,
// and may come back after a time.
func (d *door) enter(r *http.Request) (*visit, time.Duration) {
	v := &visit{ReadCloser: r.Body, door: d, size: r.ContentLength, turn: make(chan struct{})}
	if v.size < 0 {
		return v, 0 // it counts once it is there
	}
	d.mu.Lock()
	e := d.waiting.PushBack(v)
	d.letIn()
	d.mu.Unlock()
	timer := time.NewTimer(doorWait)
	defer timer.Stop()
	select {
	case <-v.turn:
		return v, 0
	case <-timer.C:
	case <-r.Context().Done():
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	select {
	case <-v.turn: // in this very moment
		return v, 0
	default:
	}
	d.waiting.Remove(e)
	d.letIn() // one behind it may be smaller
	return nil, d.comeBack(v.size)
}

// letIn lets in who is next, as far as there is room. A write that is larger than the
// room is let in alone. mu is held.
func (d *door) letIn() {
	for e := d.waiting.Front(); e != nil; e = d.waiting.Front() {
		v := e.Value.(*visit)
		if d.inside > 0 && d.inside+v.size > d.room {
			return
		}
		d.waiting.Remove(e)
		d.count(v, true)
		v.late = time.AfterFunc(slowBody, v.isLate)
		close(v.turn)
	}
}

// count makes a visit part of what is inside, or no longer. mu is held.
func (d *door) count(v *visit, inside bool) {
	switch {
	case inside && !v.counted:
		d.inside += v.size
	case !inside && v.counted:
		d.inside -= v.size
	}
	v.counted = inside
}

// comeBack returns when a refused write should come back. All get times one after the
// other, at the rate at which writes are done. mu is held.
func (d *door) comeBack(size int64) time.Duration {
	now := time.Now()
	if d.free.Before(now) {
		d.free = now
	}
	d.free = d.free.Add(time.Duration(float64(d.took) * float64(size) / float64(d.room)))
	if last := now.Add(latestReturn); d.free.After(last) {
		d.free = last
		return latestReturn/2 + rand.N(latestReturn/2)
	}
	return max(d.free.Sub(now), api.ShortRetryMs*time.Millisecond)
}

// Read reads the body. The work on it begins when it has ended.
func (v *visit) Read(p []byte) (int, error) {
	n, err := v.ReadCloser.Read(p)
	v.read += int64(n)
	if err != nil {
		v.begin()
	}
	return n, err
}

// isLate gives the place of a write whose client is slow to others.
func (v *visit) isLate() {
	v.door.mu.Lock()
	defer v.door.mu.Unlock()
	if v.arrived.IsZero() {
		v.door.count(v, false)
		v.door.letIn()
	}
}

func (v *visit) begin() {
	v.door.mu.Lock()
	defer v.door.mu.Unlock()
	if !v.arrived.IsZero() {
		return
	}
	v.arrived = time.Now()
	if !v.counted && v.read >= LargeWriteBytes {
		v.size = v.read
		v.door.count(v, true) // beyond the room, maybe: it is in memory already
	}
}

// leave ends the visit.
func (v *visit) leave() {
	d := v.door
	d.mu.Lock()
	defer d.mu.Unlock()
	if v.late != nil {
		v.late.Stop()
	}
	if v.counted && !v.arrived.IsZero() {
		took := time.Since(v.arrived)
		d.took += (took - d.took) / 8
		if took > doorPace {
			d.room = max(doorLeast, d.room-v.size)
		} else {
			d.room = min(doorMost, d.room+v.size)
		}
	}
	d.count(v, false)
	if v.arrived.IsZero() {
		v.arrived = time.Now() // isLate may be about to run
	}
	d.letIn()
}
