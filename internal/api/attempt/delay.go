package attempt

import (
	"net/http"
	"net/http/httptrace"
	"sync"
	"sync/atomic"
	"time"
)

// DelayMeter tells the queueing delay of a request from the distance of its server. The zero value is ready, and is
// safe for concurrent use.
type DelayMeter struct {
	mu       sync.Mutex
	quickest time.Duration // 0 until the first response
}

// send sends r, and returns by how much its round trip exceeds the quickest one, without the time to connect. A nil
// meter returns the whole round trip.
func (m *DelayMeter) send(client HTTPClient, r *http.Request) (_ *http.Response, delay time.Duration, _ error) {
	began := time.Now()
	var connectTime atomic.Int64
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connectTime.Store(int64(time.Since(began))) }}

	res, err := client.Do(r.WithContext(httptrace.WithClientTrace(r.Context(), trace)))
	roundTrip := time.Since(began) - time.Duration(connectTime.Load())
	if m == nil || err != nil {
		return res, roundTrip, err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if m.quickest == 0 || roundTrip < m.quickest {
		m.quickest = roundTrip
	}
	return res, roundTrip - m.quickest, nil
}
