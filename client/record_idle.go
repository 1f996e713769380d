package client

import (
	"maps"
	"slices"
	"weak"
)

// A recorder releases a handle that has been idle for idleBuckets, so that the handle is garbage once the program drops
// it too. Its next value registers it again.

// releaseIdleHandles marks the metrics that had values in the ending bucket as in use, and releases the idle handles.
// The caller holds sender.drainMu, and has just drained the recorder.
func (r *Recorder) releaseIdleHandles() {
	metrics := &r.sender.metrics
	now := metrics.bucket.Load()

	anyReleased := false
	for _, h := range r.listHandles() {
		// A recording call reads the flag under h.mu. So either this check finds its value, or the call sees the flag.
		h.mu.Lock()
		wasUsed := h.hasDrainedValues
		if wasUsed {
			h.hasDrainedValues = false
			h.lastUsedBucket = now
		} else if now-h.lastUsedBucket >= idleBuckets && len(h.flushedValues) == 0 && h.unqueuedValueCountLocked() == 0 {
			h.isReleased.Store(true)
			anyReleased = true
		}
		h.mu.Unlock()

		if wasUsed {
			metrics.markInUse(h.metric)
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.forgetCollectedHandles()
	if !anyReleased {
		return
	}

	if r.releasedByMetric == nil {
		r.releasedByMetric = make(map[string]weak.Pointer[Handle])
	}

	// The callers of listHandles still read the old list.
	r.handleList = slices.DeleteFunc(slices.Clone(r.handleList), func(h *Handle) bool {
		if !h.isReleased.Load() {
			return false
		}
		delete(r.handleByMetric, string(h.metric))
		r.releasedByMetric[string(h.metric)] = weak.Make(h)
		return true
	})
}

// forgetCollectedHandles removes the released handles that no longer exist. The caller holds r.mu.
func (r *Recorder) forgetCollectedHandles() {
	before := len(r.releasedByMetric)
	maps.DeleteFunc(r.releasedByMetric, func(_ string, p weak.Pointer[Handle]) bool { return p.Value() == nil })

	// A map never shrinks, and neither does its clone.
	if len(r.releasedByMetric) < before/2 {
		r.releasedByMetric = maps.Collect(maps.All(r.releasedByMetric))
	}
}

// registerHandle lists a released handle again, and returns false if the recorder has been closed meanwhile.
func (r *Recorder) registerHandle(h *Handle) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.registerHandleLocked(h)
}

// registerHandleLocked is registerHandle for a caller that holds r.mu. It also lists new handles.
func (r *Recorder) registerHandleLocked(h *Handle) bool {
	// Close sets the flag before it lists the handles, so it cannot miss one that passes this check.
	if r.closed.Load() {
		return false
	}

	if r.handleByMetric[string(h.metric)] == nil {
		r.handleByMetric[string(h.metric)] = h
		r.handleList = append(r.handleList, h)
		delete(r.releasedByMetric, string(h.metric))
	}
	h.isReleased.Store(false)
	return true
}
