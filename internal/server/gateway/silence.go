package gateway

import (
	"context"
	"io"
	"net/http"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
)

// maxRecoveryTime limits the extra silence that a response earns by arriving slowly. A longer time survives more
// lost packets in a row, and delays the error for a member that fails meanwhile.
const maxRecoveryTime = 26 * time.Second

// silenceTimer ends calls that receive no bytes for too long. It is safe for concurrent use.
type silenceTimer struct {
	cancel context.CancelCauseFunc

	mu            sync.Mutex  // guards the fields below
	timer         *time.Timer // nil while the gateway does not wait
	timeout       time.Duration
	silentSince   time.Time
	waited        time.Duration
	receivedBytes int64
}

// start begins a wait for the member.
func (s *silenceTimer) start(timeout time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timeout = timeout
	s.silentSince = time.Now()
	s.timer = time.AfterFunc(s.limit(), func() { s.cancel(errSilent) })
}

func (s *silenceTimer) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timer.Stop()
	s.timer = nil
}

func (s *silenceTimer) advance(sizeBytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.timer == nil || sizeBytes == 0 {
		return
	}

	s.receivedBytes += int64(sizeBytes)
	s.waited += time.Since(s.silentSince)
	s.silentSince = time.Now()
	s.timer.Reset(s.limit())
}

// limit returns the silence to allow. A response fills the queue of a narrow link, and a lost packet then holds
// up all later ones for several long round trips. A small or fast response gains next to nothing. The caller holds mu.
func (s *silenceTimer) limit() time.Duration {
	transferTime := min(s.waited, progress.MinClientRate.TimeFor(s.receivedBytes))
	return s.timeout + min(3*transferTime, maxRecoveryTime)
}

// timedTransport reports the bytes of its responses to a silenceTimer.
type timedTransport struct {
	base    connect.HTTPClient
	silence *silenceTimer
}

// Do implements connect.HTTPClient.
func (t timedTransport) Do(r *http.Request) (*http.Response, error) {
	res, err := t.base.Do(r)
	if err == nil {
		res.Body = timedBody{res.Body, t.silence}
	}
	return res, err
}

// maxReadBytes limits one read of a body, because net/http returns from a large chunk only once the buffer is full.
// A smaller value costs more calls, and a larger one hides the progress on a narrow link.
const maxReadBytes = 4 << 10

type timedBody struct {
	io.ReadCloser
	silence *silenceTimer
}

func (b timedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p[:min(len(p), maxReadBytes)])
	b.silence.advance(n)
	return n, err
}
