package client

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"syscall"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
)

const (
	// minUploadWindowBytes takes 4 s on the narrowest supported link.
	minUploadWindowBytes = 4 * int64(progress.MinClientRate)

	// minBatchLimitBytes is the size of a full batch on a narrow link. Smaller batches leave the link idle more often,
	// because TCP is slow to notice the loss of a last packet. Larger ones waste more bytes when their attempt fails.
	minBatchLimitBytes = 128 << 10

	// flappingBatchLimitBytes replaces minBatchLimitBytes on a link that keeps pausing, because a batch must cross it
	// between two pauses.
	flappingBatchLimitBytes = minUploadWindowBytes

	// flappingPeriod is how long the client expects further pauses of its link. With a smaller value it tries large
	// batches more often, and with a larger one a steady link carries small batches for longer.
	flappingPeriod = 10 * time.Minute

	// maxUploadWindowGrowth limits the conclusions from one quick upload, because many links allow a short burst.
	// A smaller factor needs more round trips to fill a fast link.
	maxUploadWindowGrowth = 8

	// spareRate is the speed from which an upload takes no room in the window. Lost packets limit each TCP connection,
	// so only several fill a lossy link. With a lower rate, uploads starve each other.
	spareRate = progress.MinClientRate * 3 / 2
)

// uploadWindow limits the batches in flight to the measured speed of the link and the cluster. On a narrow link,
// many uploads starve each other, and one failure wastes them all. Sizes are those before compression. It is safe for
// concurrent use.
type uploadWindow struct {
	// targetTime is the time in which a full window is acknowledged. It is below the stall limit, so that no
	// request stalls behind the others, and near it, so that a long round trip leaves the link busy.
	targetTime time.Duration

	turnstile chan struct{} // held by the upload that is next in line
	changed   chan struct{} // wakes that upload

	mu         sync.Mutex // guards the fields below
	limitBytes int64
	inFlight   []*upload

	lastCutAt     time.Time // when a long upload last failed on its way
	flappingUntil time.Time
}

// upload is an attempt that an uploadWindow has admitted.
type upload struct {
	window    *uploadWindow
	began     time.Time
	sizeBytes int64

	// window.mu guards these fields.
	rate            progress.Rate
	hasProgressed   bool
	hasArrived      bool      // a member has reported that it has the whole request
	ackedAheadBytes int64     // of the earlier uploads that were acknowledged during this one
	queueMovedAt    time.Time // when an earlier upload last used the link
}

func newUploadWindow(stallLimit time.Duration) *uploadWindow {
	return &uploadWindow{
		targetTime: max(stallLimit, defaultTimeout) / 5 * 4,
		turnstile:  make(chan struct{}, 1),
		changed:    make(chan struct{}, 1),
		limitBytes: math.MaxInt64, // until a request is slow or fails
	}
}

// observeResponse takes the time of a small request, with its retries. A slow one shows an outage, which a
// backlog may follow.
func (w *uploadWindow) observeResponse(took time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if took > w.targetTime {
		w.limitBytes = minUploadWindowBytes
	}
}

// batchLimitBytes returns the size up to which a new batch should be filled.
func (w *uploadWindow) batchLimitBytes() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()

	leastBytes := int64(minBatchLimitBytes)
	if time.Now().Before(w.flappingUntil) {
		leastBytes = flappingBatchLimitBytes
	}
	return min(max(w.limitBytes/defaultMaxInFlight, leastBytes), maxBatchBytes)
}

// isFlapping reports whether the link has lately paused during an upload.
func (w *uploadWindow) isFlapping() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Now().Before(w.flappingUntil)
}

// acquire waits until the window is empty, or has room for half of the batch. The caller must end the upload. ok is
// false if ctx ends first. A size of 0 gets nil at once.
func (w *uploadWindow) acquire(ctx context.Context, sizeBytes int64) (_ *upload, ok bool) {
	if sizeBytes == 0 {
		return nil, true
	}

	select {
	case w.turnstile <- struct{}{}:
		defer func() { <-w.turnstile }()
	case <-ctx.Done():
		return nil, false
	}

	for ctx.Err() == nil {
		if u := w.tryAdd(sizeBytes); u != nil {
			return u, true
		}

		select {
		case <-w.changed:
		case <-ctx.Done():
		}
	}
	return nil, false
}

func (w *uploadWindow) tryAdd(sizeBytes int64) *upload {
	w.mu.Lock()
	defer w.mu.Unlock()

	var usedBytes int64
	for _, u := range w.inFlight {
		if u.rate < spareRate {
			usedBytes += u.sizeBytes
		}
	}
	if usedBytes > 0 && usedBytes+sizeBytes/2 > w.limitBytes {
		return nil
	}

	u := &upload{window: w, began: time.Now(), sizeBytes: sizeBytes}
	w.inFlight = append(w.inFlight, u)
	return u
}

func (w *uploadWindow) unlockAndWake() {
	w.mu.Unlock()
	select {
	case w.changed <- struct{}{}:
	default: // a signal is already pending
	}
}

func (u *upload) recordProgress() {
	u.window.mu.Lock()
	defer u.window.mu.Unlock()
	u.hasProgressed = true
}

// setRate records the speed at which the member receives the upload. That is 0 once it has arrived.
func (u *upload) setRate(rate progress.Rate) {
	u.window.mu.Lock()
	defer u.window.unlockAndWake()
	u.rate = rate
	u.hasArrived = rate == 0
	if rate > 0 {
		u.moveQueue(0)
	}
}

// moveQueue tells the later uploads that u has made progress. The caller holds window.mu.
func (u *upload) moveQueue(ackedBytes int64) {
	inFlight := u.window.inFlight
	for _, later := range inFlight[slices.Index(inFlight, u)+1:] {
		later.ackedAheadBytes += ackedBytes
		later.queueMovedAt = time.Now()
	}
}

func (u *upload) loadQueueMovedAt() time.Time {
	u.window.mu.Lock()
	defer u.window.mu.Unlock()
	return u.queueMovedAt
}

// end frees the room of the upload, and adapts the window to the result of its attempt. u may be nil.
func (u *upload) end(err error) {
	if u == nil {
		return
	}
	w := u.window
	w.mu.Lock()
	defer w.unlockAndWake()

	if err == nil {
		u.moveQueue(u.sizeBytes)
	}
	w.inFlight = slices.DeleteFunc(w.inFlight, func(other *upload) bool { return other == u })

	took := max(time.Since(u.began), w.targetTime/maxUploadWindowGrowth)
	measured := int64(float64(u.ackedAheadBytes+u.sizeBytes) * w.targetTime.Seconds() / took.Seconds())

	// A host that responds has not lost the link, unless it has given up waiting for the rest.
	isAnswered := connect.IsWireError(err) && connect.CodeOf(err) != connect.CodeDeadlineExceeded || fileops.IsErrno(err, syscall.ECONNREFUSED)
	isLinkError := err != nil && !isAnswered

	switch {
	case errors.Is(err, errWithdrawn): // nothing was sent
	case isLinkError && !u.hasArrived:
		w.recordLinkFailure(u)
	case connect.IsWireError(err) && connect.CodeOf(err) != connect.CodeUnavailable:
		// The member may have responded without reading the request, or after a long wait.
	case err != nil:
		// A backlog may follow.
		w.limitBytes = minUploadWindowBytes
	case took > w.targetTime:
		w.limitBytes = max(measured, minUploadWindowBytes)
	default:
		// A quick upload may have been too small to fill the link.
		w.limitBytes = max(measured, w.limitBytes)
	}
}

// recordLinkFailure notes an upload that has failed before it arrived. The caller holds w.mu.
func (w *uploadWindow) recordLinkFailure(u *upload) {
	now := time.Now()
	w.limitBytes = minUploadWindowBytes

	// The death of a member cuts the uploads in flight too, so only the failure of a later one shows a pause.
	if !u.began.Before(w.lastCutAt) && now.Sub(w.lastCutAt) < flappingPeriod {
		w.flappingUntil = now.Add(flappingPeriod)
	}
	if u.hasProgressed && now.Sub(u.began) > w.targetTime {
		w.lastCutAt = now
	}
}
