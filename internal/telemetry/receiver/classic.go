package receiver

import (
	"cmp"
	"context"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/window"
)

// A classic histogram arrives as many series, possibly in several requests. The leader collects the
// series of each scrape in memory. A request that completes a scrape commits that scrape before it
// responds. A background loop commits the other scrapes once they have waited long enough.

// assemblyInterval is how often the background loop commits classic histograms. A longer interval
// delays waiting scrapes; a shorter one makes smaller log entries.
const assemblyInterval = time.Second

const (
	// drainTimeout limits Drain. The wait for missing samples takes at most drainWaitPercent of that
	// time, or of the caller's shorter deadline. The wait should exceed the 5 s for which Prometheus
	// buffers samples, or more scrapes lack buckets. A longer wait delays transfers and shutdowns.
	drainTimeout     = 10 * time.Second
	drainWaitPercent = 60

	// drainPollInterval is the time between two checks of a drain's progress.
	drainPollInterval = 20 * time.Millisecond
)

var errFutureSample = intake.NewRejection("bad_time", "the sample's timestamp is in the future")

// commitRemoteWrite stores the histograms of a remote write request. Native histograms are
// committed at once. A classic histogram is committed if this request completes its series.
func (rc *Receiver) commitRemoteWrite(ctx context.Context, token string, points []intake.Point, report *remoteWriteReport) error {
	input := report.classicSamples
	defer remotewrite.ReleaseSamples(input.Samples)
	input.Samples = rc.dropRejectedSamples(token, input.Samples, report.Report)
	stored, err := rc.readStoredLayouts(ctx, rc.assembler.UnknownStreams(input))
	if err != nil {
		return err
	}
	b := rc.assembler.Add(input, stored, time.Now())
	switch err := rc.commitAssembledHistograms(ctx, token, points, b, report); {
	case err != nil:
		return err
	case len(input.Samples) > 0 && !rc.Node.IsLeader():
		return rpcerr.ErrNotLeader // this member will discard the pending samples
	case b.HasBacklog:
		detail := api.ErrorDetail{Reason: api.ReasonOverload, RetryAfterMs: assemblyInterval.Milliseconds()}
		return api.Error(connect.CodeUnavailable, detail, "the leader must first store its pending scrapes of classic histograms; "+
			"send the request again. If this persists, give the members more memory")
	}
	return nil
}

// dropRejectedSamples removes the samples that must not be stored, and records them in report. It
// modifies the slice in place.
func (rc *Receiver) dropRejectedSamples(token string, samples []assembly.Sample, report *remotewrite.Report) []assembly.Sample {
	allowed := func(*assembly.Series) bool { return true }
	if token != "" {
		caller := rc.CallerByName(token)
		var last *assembly.Series
		var isAllowed bool
		allowed = func(s *assembly.Series) bool {
			if s != last {
				last, isAllowed = s, caller != nil && caller.CheckWrite(string(s.Metric), s.Node) == nil
			}
			return isAllowed
		}
	}
	newest := rc.Node.Now().Add(window.MaxFuture).UnixNano()
	return slices.DeleteFunc(samples, func(s assembly.Sample) bool {
		switch {
		case !allowed(s.Series):
			report.RejectSample(&s, errOutOfScope)
		case s.At > newest: // a future sample would make all later samples of its histogram appear late
			report.RejectSample(&s, errFutureSample)
		default:
			return false
		}
		return true
	})
}

// readStoredLayouts returns the histogram bucket layouts of the given streams, omitting streams
// without a checkpoint.
func (rc *Receiver) readStoredLayouts(ctx context.Context, keys []stream.Key) (map[stream.Key]stream.Layout, error) {
	layouts := make(map[stream.Key]stream.Layout)
	for chunk := range slices.Chunk(keys, checkpointsPerRead) {
		checkpoints, err := rc.Node.Store().Marks(ctx, chunk)
		if err != nil {
			return nil, err
		}
		for i, c := range checkpoints {
			if c != nil {
				layouts[chunk[i]] = stream.LayoutOf(c)
			}
		}
	}
	return layouts, nil
}

// commitAssembledHistograms commits the classic histograms in b. It commits the request's native
// histograms, given as points, along with them. After a retryable error, the assembler keeps b for
// another attempt.
func (rc *Receiver) commitAssembledHistograms(ctx context.Context, token string, points []intake.Point, b *assembly.Batch, report Report) error {
	retry := true // stays true after a panic, so that the assembler keeps the batch
	defer func() { rc.assembler.Finish(b, retry) }()
	rc.Metrics.ObserveAssembly(b.Events, b.SizeBytes)
	rc.RecordOutcomes(&b.Outcomes)
	isOtherReplica := func(p intake.Point) bool { return p.Replica != b.Points[0].Replica }
	if len(points) == 0 && !slices.ContainsFunc(b.Points, isOtherReplica) {
		points = b.Points // the points of each stream are already in time order
	} else if len(b.Points) > 0 {
		// A stream may have points of several replicas, and both native and classic points. The stable
		// sort puts the native point first if their times are equal.
		points = append(points, b.Points...)
		slices.SortStableFunc(points, func(a, b intake.Point) int { return cmp.Compare(a.At, b.At) })
	}
	err := rc.commitPoints(ctx, token, points, b.LastSampleAt, report)
	retry = err != nil && connect.CodeOf(err) != connect.CodeInvalidArgument
	return err
}

// runAssemblyLoop commits the classic histogram scrapes that become due while this member leads. It
// runs until ctx ends.
func (rc *Receiver) runAssemblyLoop(ctx context.Context) {
	var logLimiter throttle.Limiter[string]
	for range throttle.Ticks(ctx, assemblyInterval) {
		if !rc.Node.IsLeader() {
			rc.RecordOutcomes(rc.assembler.Reset())
			rc.Metrics.ObserveAssembly([assembly.Events]uint64{}, 0)
			continue
		}
		if err := rc.commitDueScrapes(ctx, &logLimiter); err != nil && ctx.Err() == nil && logLimiter.Allow("failed", time.Minute) {
			rc.Errors.Log.Info("classic histograms not committed, will retry", "error", err)
		}
	}
}

// commitDueScrapes commits the scrapes of classic histograms that have waited long enough for
// further series. No sender is waiting for a response, so rejections are logged instead. A sender
// learns of the problem only if one of its later requests is rejected for the same reason.
func (rc *Receiver) commitDueScrapes(ctx context.Context, logLimiter *throttle.Limiter[string]) error {
	for {
		b, report := rc.assembler.Due(time.Now()), &remoteWriteReport{Report: new(remotewrite.Report)}
		err := rc.commitAssembledHistograms(ctx, "", nil, b, report)
		rc.RecordOutcomes(report.Outcomes())
		if err != nil || len(b.Points) == 0 {
			return err
		}
		rc.Metrics.ObserveRemoteWrite(report.Report)
		if report.RejectedCount > 0 && logLimiter.Allow("refused", time.Minute) {
			rc.Errors.Log.Warn("classic histograms rejected", "detail", report.Text())
		}
		if !b.IsFull() {
			return nil
		}
	}
}

// Drain commits the acknowledged scrapes of classic histograms, and the held jumps, before this
// member gives up its leadership. Further samples get a retryable error until resume is called. A
// failure is only logged, because a leader that cannot commit must still be able to step down.
func (rc *Receiver) Drain(ctx context.Context) (resume func()) {
	rc.assembler.BeginDrain()
	if err := rc.commitAllScrapes(ctx); err != nil {
		rc.Errors.Log.Warn("pending scrapes of classic histograms not committed before stepping down", "error", err)
	}
	return rc.assembler.EndDrain
}

func (rc *Receiver) commitAllScrapes(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	deadline, _ := ctx.Deadline()
	sealAt := time.Now().Add(time.Until(deadline) * drainWaitPercent / 100)
	for ctx.Err() == nil && time.Now().Before(sealAt) && rc.Node.IsLeader() && rc.assembler.AwaitsSamples(time.Now()) {
		time.Sleep(drainPollInterval)
	}
	var logLimiter throttle.Limiter[string]
	for !rc.assembler.Seal() && rc.Node.IsLeader() {
		err := rc.commitDueScrapes(ctx, &logLimiter)
		if ctx.Err() != nil || err != nil && !rpcerr.Retryable(err) {
			return cmp.Or(err, ctx.Err())
		}
		time.Sleep(drainPollInterval) // requests may still be committing their batches
	}
	return rc.commitRechecks(ctx, 0) // the next leader would not know that their streams are silent
}
