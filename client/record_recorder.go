package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"weak"

	"github.com/distributed-median-tracker/dmt/internal/base/units"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// RecorderOptions configure a Recorder. The zero value is suitable for production.
type RecorderOptions struct {
	// FlushEvery is how often the recorder's values are sent. The default is Options.FlushEvery. An
	// invalid interval is replaced by the default and reported by Recorder.Err.
	FlushEvery time.Duration

	// Spool is a directory in which the client keeps unacknowledged sketches, so that they survive
	// a crash or restart. Values are on disk shortly after their bucket ends, or when Client.Sync
	// returns. The program must import package client/spool.
	//
	// A client has at most one spool, which all its recorders and trackers share once it is open.
	// Only one client at a time can use a directory. If the spool cannot be opened, the recorder
	// works without it and Recorder.Err reports the problem. To fail at startup instead, use
	// Options.Spool.
	//
	// While the disk is full or read-only, new values are sent from memory and Recorder.Err reports
	// the problem. The client opens or writes the spool again as soon as it can.
	Spool string
}

// Recorder records the values of one node. It is safe for concurrent use.
type Recorder struct {
	sourceState
	client     *Client
	node       string
	nodeErr    *RefusedError // set if the node ID is invalid; every value is then rejected
	optionsErr error         // errors in the RecorderOptions, reported by Err

	closed          atomic.Bool  // set by Close
	openBufferCount atomic.Int64 // number of Local buffers that are not yet closed

	mu             sync.RWMutex // guards the fields below
	handleByMetric map[string]*Handle
	handleList     []*Handle
	// released handles, which the program may still have; a metric never has two handles
	releasedByMetric map[string]weak.Pointer[Handle]
}

// Recorder returns a new recorder for a node. The node ID is an opaque string of 1 to 256 bytes of
// printable UTF-8. If it is invalid, all values are rejected, and Err and Flush report the error.
// Several recorders may use the same node ID; their values are merged.
//
// A recorder need not be closed: it is garbage once its values are delivered. But each one sends its own sketches, so
// keep it if there will be more values.
func (c *Client) Recorder(node string, o RecorderOptions) *Recorder {
	r := &Recorder{client: c, node: node, handleByMetric: make(map[string]*Handle)}
	if err := window.CheckNode(node); err != nil {
		r.nodeErr = newRefusedError(err, ReasonBadNode)
	}
	if o.Spool != "" {
		if err := c.sender.openSpool(o.Spool, true); err != nil {
			r.optionsErr = err
			c.log.Error("cannot open spool, recorder continues without it", "node", node, "error", err)
		}
	}
	if !validFlushEvery(o.FlushEvery) {
		err := fmt.Errorf("client: node %q: FlushEvery: %s", node, invalidFlushEveryMessage(o.FlushEvery))
		c.log.Error("invalid flush interval, recorder uses the client's", "error", err)
		r.optionsErr, o.FlushEvery = joinErrors(r.optionsErr, err), 0
	}
	o.FlushEvery = cmp.Or(o.FlushEvery, c.options.FlushEvery)
	r.sourceState = sourceState{sender: c.sender, source: r, flushEvery: o.FlushEvery}
	if !c.sender.registerSource(&r.sourceState) {
		r.rejectNewValues()
	}
	return r
}

// newRefusedError converts a validation error to a *RefusedError. A non-empty reason overrides the
// reason in err.
func newRefusedError(err error, reason string) *RefusedError {
	r := &RefusedError{Reason: reason, Message: err.Error()}
	if in := (*window.InputError)(nil); errors.As(err, &in) {
		r.Field, r.Limit, r.Message = in.Field, in.Limit, in.Message
		if reason == "" {
			r.Reason = in.Reason
		}
	}
	return r
}

// Metric returns the handle of a metric. The argument is a name with optional labels, such as
// latency_us{route="/cart"}. The same metric always yields the same handle.
//
// A handle is safe for concurrent use. At very high rates, it is faster to give each goroutine its
// own Recorder.
//
// If the metric is invalid, the handle rejects all values, and Flush and Err report the loss.
// While Options.MaxMetrics are in use, a new metric gets the handle of its name with the label overflow="true".
// A later call returns its own handle once there is room.
func (r *Recorder) Metric(name string) *Handle {
	if r.discards() {
		return &discardHandle
	}

	r.mu.RLock()
	h := r.handleByMetric[name]
	r.mu.RUnlock()
	if h != nil {
		return h
	}
	metric, err := window.ParseMetric(name)
	if err != nil {
		return r.newInvalidHandle(name, err)
	}
	h, _ = r.handleOrOverflow(metric)
	return h
}

// handleOrOverflow returns the handle of a valid metric, or that of its overflow metric at Options.MaxMetrics.
func (r *Recorder) handleOrOverflow(m window.Metric) (h *Handle, isOverflow bool) {
	if h := r.handleWithinLimit(m); h != nil {
		return h, false
	}
	return r.getOrCreateHandle(r.sender.metrics.admitOverflow(m)), true
}

// handleWithinLimit returns the handle of a valid metric, or nil if the metric is new and Options.MaxMetrics is reached.
func (r *Recorder) handleWithinLimit(m window.Metric) *Handle {
	if r.sender.metrics.admit(m) {
		return r.getOrCreateHandle(m)
	}

	// The table may have forgotten a metric whose handle the program has kept.
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.findHandle(m)
}

// findHandle returns the handle of m, or nil if it has none. The caller holds r.mu.
func (r *Recorder) findHandle(m window.Metric) *Handle {
	if h := r.handleByMetric[string(m)]; h != nil {
		return h
	}
	return r.releasedByMetric[string(m)].Value()
}

func (r *Recorder) getOrCreateHandle(m window.Metric) *Handle {
	// Only a registered recorder releases its handles, and this one may never get a value. If the client is closed,
	// the first value finds that out.
	if !r.closed.Load() {
		r.ensureRegistered()
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	h := r.findHandle(m)
	if h == nil {
		// Clone the metric, which may be a substring that keeps a large string alive.
		m = window.Metric(strings.Clone(string(m)))
		h = &Handle{sender: r.sender, source: &r.sourceState, recorder: r, node: r.node, metric: m, rejectErr: r.nodeErr}
		h.timeUnit = units.Of(m.Name(), m.Unit()).Duration()
		h.lastUsedBucket = r.sender.metrics.bucket.Load()
		h.isReleased.Store(true)
	}

	// In a closed recorder the handle stays released, and so rejects its values.
	r.registerHandleLocked(h)
	return h
}

// newInvalidHandle returns a handle that rejects all values, because its metric has the error err.
func (r *Recorder) newInvalidHandle(name string, err error) *Handle {
	return &Handle{sender: r.sender, source: &r.sourceState, recorder: r, node: r.node, metric: window.Metric(name), rejectErr: newRefusedError(err, ReasonBadMetric)}
}

// errAddedAfterClose is the rejection of values that are added after Close.
var errAddedAfterClose = &RefusedError{Reason: ReasonClosed, Message: "added after Close"}

// wrapIfAddedAfterClose returns e in the form that the Add methods return: wrapped in ErrClosed if
// the values were added after Close.
func (e *RefusedError) wrapIfAddedAfterClose() error {
	if e == errAddedAfterClose {
		return fmt.Errorf("%w: %w", ErrClosed, e)
	}
	return e
}

// AddInt records v for a metric. It looks up the handle on every call, so hot loops should keep the
// handle from Metric instead.
func (r *Recorder) AddInt(metric string, v int64) { r.Metric(metric).AddInt(v) }

// AddDuration records d in the unit of the metric's name; see Handle.AddDuration.
func (r *Recorder) AddDuration(metric string, d time.Duration) { r.Metric(metric).AddDuration(d) }

// AddInts records every value in vs.
func (r *Recorder) AddInts(metric string, vs []int64) { r.Metric(metric).AddInts(vs) }

// Adds records every finite value in fs; see Handle.Adds.
func (r *Recorder) Adds(metric string, fs []float64) error { return r.Metric(metric).Adds(fs) }

// AddIntN records v n times.
func (r *Recorder) AddIntN(metric string, v int64, n uint64) { r.Metric(metric).AddIntN(v, n) }

// AddIntAt records v with the timestamp t; see Handle.AddIntAt.
func (r *Recorder) AddIntAt(metric string, t time.Time, v int64) { r.Metric(metric).AddIntAt(t, v) }

// AddIntNAt records v n times with the timestamp t.
func (r *Recorder) AddIntNAt(metric string, t time.Time, v int64, n uint64) {
	r.Metric(metric).AddIntNAt(t, v, n)
}

// Add records f. It returns ErrNotFinite if f is NaN or infinite.
func (r *Recorder) Add(metric string, f float64) error { return r.Metric(metric).Add(f) }

// AddN records f n times.
func (r *Recorder) AddN(metric string, f float64, n uint64) error { return r.Metric(metric).AddN(f, n) }

// AddAt records f with the timestamp t.
func (r *Recorder) AddAt(metric string, t time.Time, f float64) error {
	return r.Metric(metric).AddAt(t, f)
}

// AddNAt records f n times with the timestamp t.
func (r *Recorder) AddNAt(metric string, t time.Time, f float64, n uint64) error {
	return r.Metric(metric).AddNAt(t, f, n)
}

// AddSketchAt records all values of s with the timestamp t; see Handle.AddSketchAt.
func (r *Recorder) AddSketchAt(metric string, t time.Time, s *sketch.Sketch) error {
	return r.Metric(metric).AddSketchAt(t, s)
}

// Node returns the node ID.
func (r *Recorder) Node() string { return r.node }

// Err reports all of the recorder's losses so far, summed by reason: values that the cluster
// rejected, that were invalid, or that were dropped at the memory limit. It also reports invalid
// RecorderOptions and a spool that cannot be opened or written. It returns nil if there is no such
// problem.
func (r *Recorder) Err() error {
	if r.discards() {
		return nil
	}
	err := r.lossesError()
	if r.nodeErr != nil && err == nil {
		err = r.nodeErr
	}
	return joinErrors(r.optionsErr, r.sender.spoolError(), err)
}

// Flush sends the recorder's values, and returns nil once the cluster has ingested every value
// added before the call. If ctx ends first, an *UnsentError describes the pending values. Values
// lost since the last Flush are reported as one or more joined *RefusedError.
func (r *Recorder) Flush(ctx context.Context) error {
	if r.discards() {
		return nil
	}
	if r.closed.Load() || r.sender.isClosed() {
		return ErrClosed
	}
	err := r.flush(ctx)
	if err == nil && r.nodeErr != nil {
		return r.nodeErr
	}
	return err
}

// Close flushes and closes the recorder. Values added later are rejected. If ctx ends first, an
// *UnsentError describes the pending values, which the client keeps sending until it is closed
// itself. If ctx has no deadline, Options.CloseTimeout applies. A second Close returns ErrClosed.
func (r *Recorder) Close(ctx context.Context) error {
	if r.discards() {
		return nil
	}
	if r.closed.Swap(true) || r.sender.isClosed() {
		return ErrClosed
	}
	ctx, cancel := r.sender.clock.withDefaultLimit(ctx, r.sender.options.CloseTimeout)
	defer cancel()
	r.rejectNewValues()
	err := r.flushAndUnregister(ctx)
	err = joinErrors(err, r.unclosedBuffersError())
	if err == nil && r.nodeErr != nil {
		return r.nodeErr
	}
	return err
}

func (r *Recorder) listHandles() []*Handle {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.handleList[:len(r.handleList):len(r.handleList)]
}

func (r *Recorder) drain(start int64, emit sketchConsumer) {
	for _, h := range r.listHandles() {
		h.drain(start, emit)
	}
}

// drainTimestamped removes the values that have an explicit timestamp from all handles, and passes
// them to emit. This includes values that a Local buffer flushed after their bucket had ended.
func (r *Recorder) drainTimestamped(emit sketchConsumer) {
	for _, h := range r.listHandles() {
		h.drainTimestamped(emit)
	}
}

// unclosedBuffersError returns an error if any Local is still open. The error cannot give the number
// of buffered values, because only the goroutine that owns a Local may read its buffer.
func (r *Recorder) unclosedBuffersError() error {
	if n := r.openBufferCount.Load(); n > 0 {
		return fmt.Errorf("client: node %q: %d Local buffers were not closed, and each may still hold up to %d unsent values", r.node, n, localBufferLen)
	}
	return nil
}

func (r *Recorder) rejectNewValues() {
	r.closed.Store(true)
	for _, h := range r.listHandles() {
		h.rejectNewValues()
	}
}

func (r *Recorder) countUnqueuedValues(s *Stats) {
	for _, h := range r.listHandles() {
		s.Values += h.unqueuedValueCount()
	}
}

func (r *Recorder) isIdle() bool {
	// A Local moves its values to the handle before it counts as closed.
	if r.openBufferCount.Load() > 0 {
		return false
	}

	// Empty lock-free counters accept no value, so the next one takes the lock.
	return !slices.ContainsFunc(r.listHandles(), func(h *Handle) bool { return h.unqueuedValueCount() > 0 })
}
