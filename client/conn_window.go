package client

import (
	"context"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
)

const (
	// minUploadWindowBytes takes 4 s on the narrowest supported link. It holds two full batches there.
	// Smaller batches compress worse, and larger ones waste more bytes when their attempt fails.
	minUploadWindowBytes = 4 * int64(progress.MinClientRate)

	// maxUploadWindowGrowth limits the conclusions from one quick upload, because many links allow a short burst.
	// A smaller factor needs more round trips to fill a fast link.
	maxUploadWindowGrowth = 8
)

// uploadWindow limits the batches in flight to the measured speed of the link and the cluster. Concurrent uploads
// gain nothing on a narrow link: they starve each other, and one failure wastes them all. Sizes are those before
// compression. It is safe for concurrent use.
type uploadWindow struct {
	// targetTime is the time in which a full window is acknowledged. It is below the stall limit, so that no
	// request stalls behind the others, and near it, so that a long round trip leaves the link busy.
	targetTime time.Duration

	turnstile chan struct{} // held by the upload that is next in line
	released  chan struct{} // wakes that upload

	mu            sync.Mutex // guards the fields below
	limitBytes    int64
	inFlightBytes int64
}

func newUploadWindow(stallLimit time.Duration) *uploadWindow {
	return &uploadWindow{
		targetTime: max(stallLimit, defaultTimeout) / 5 * 4,
		turnstile:  make(chan struct{}, 1),
		released:   make(chan struct{}, 1),
		limitBytes: minUploadWindowBytes,
	}
}

// batchLimitBytes returns the size up to which a new batch should be filled.
func (w *uploadWindow) batchLimitBytes() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return min(max(w.limitBytes/defaultMaxInFlight, minUploadWindowBytes/2), maxBatchBytes)
}

// acquire waits until the window is empty, or has room for half of the batch. The caller must call release with
// the result of its attempt. ok is false if ctx ends first. A size of 0 never waits.
func (w *uploadWindow) acquire(ctx context.Context, sizeBytes int64) (release func(error), ok bool) {
	if sizeBytes == 0 {
		return func(error) {}, true
	}

	select {
	case w.turnstile <- struct{}{}:
		defer func() { <-w.turnstile }()
	case <-ctx.Done():
		return nil, false
	}

	for {
		if totalBytes, ok := w.tryAdd(sizeBytes); ok {
			began := time.Now()
			return func(err error) { w.release(sizeBytes, totalBytes, time.Since(began), err) }, true
		}

		select {
		case <-w.released:
		case <-ctx.Done():
			return nil, false
		}
	}
}

func (w *uploadWindow) tryAdd(sizeBytes int64) (totalBytes int64, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.inFlightBytes > 0 && w.inFlightBytes+sizeBytes/2 > w.limitBytes {
		return 0, false
	}

	w.inFlightBytes += sizeBytes
	return w.inFlightBytes, true
}

// release ends an upload, at whose start totalBytes were in flight.
func (w *uploadWindow) release(sizeBytes, totalBytes int64, took time.Duration, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.inFlightBytes -= sizeBytes

	took = max(took, w.targetTime/maxUploadWindowGrowth)
	measured := int64(float64(totalBytes) * w.targetTime.Seconds() / took.Seconds())

	switch {
	case connect.IsWireError(err):
		// The member may have responded without reading the request, or after a long wait.
	case err != nil:
		w.limitBytes = minUploadWindowBytes
	case took > w.targetTime:
		w.limitBytes = max(measured, minUploadWindowBytes)
	default:
		// A quick upload may have been too small to fill the link.
		w.limitBytes = max(measured, w.limitBytes)
	}

	select {
	case w.released <- struct{}{}:
	default: // a signal is already pending
	}
}
