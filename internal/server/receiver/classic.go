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
	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

// A classic histogram arrives as many series, possibly in several requests. The leader collects the
// series of each scrape in memory. Before it responds, a request commits the scrapes that it has
// completed, and adds its other samples to the pending list. A background loop commits the other
// scrapes once they have waited long enough.

// assemblyInterval is how often the background loop commits classic histograms. A longer interval
// delays waiting scrapes; a shorter one makes smaller log entries.
const assemblyInterval = time.Second

var errFutureSample = intake.NewRejection("bad_time", "the sample's timestamp is in the future")

// commitRemoteWrite stores the histograms of a remote write request. Native histograms are
// committed at once. A classic histogram is committed if this request completes its series.
func (rc *Receiver) commitRemoteWrite(ctx context.Context, token string, points []intake.Point, report *remoteWriteReport) error {
	input := report.classicSamples
	defer remotewrite.ReleaseSamples(input.Samples)
	input.Samples = rc.dropRejectedSamples(token, input.Samples, report.Report)
	if len(input.Samples)+len(input.GaugeNames) == 0 {
		return rc.commitPoints(ctx, token, points, nil, report)
	}

	session, err := rc.leadingSession(ctx)
	if err != nil {
		return err
	}
	if report.session != nil && report.session != session {
		return rpcerr.ErrNotLeader // the samples point into the assembler of an earlier leadership
	}

	stored, err := session.ReadStored(input, streamStore{ctx, rc.Node.Store()})
	if err == nil && stored.HasHistograms {
		err = rc.Node.Admits() // a record of the pending list would pass a full disk
	}
	if err != nil {
		return err
	}

	rc.recordWaitingScrapes(input.Samples)
	b := session.Add(input, stored, time.Now())
	err = rc.commitAssembledHistograms(ctx, session, token, points, b, report)
	switch {
	case isRetried(err):
		return err
	case len(input.Samples) > 0 && !rc.Node.IsLeader():
		return rpcerr.ErrNotLeader // this member will discard its session
	case b.HasBacklog && err == nil:
		detail := api.ErrorDetail{Reason: api.ReasonOverload, RetryAfterMs: assemblyInterval.Milliseconds()}
		return api.Error(connect.CodeUnavailable, detail, "the leader must first store its pending scrapes of classic histograms; "+
			"send the request again. If this persists, give the members more memory")
	case b.NeedsLog:
		// A rejection is as final as a success, so it waits too.
		return cmp.Or(rc.syncPending(ctx, session, false), err)
	}
	return err
}

// firstWaitingScrape implements stream.Session.FirstWaitingScrape.
func (rc *Receiver) firstWaitingScrape(ctx context.Context, source stream.Source) (at int64, replica uint64, _ error) {
	session, err := rc.leadingSession(ctx)
	if err != nil {
		return 0, 0, err
	}
	at, replica = session.FirstWaitingScrape(source)
	return at, replica, nil
}

// isRetried reports whether a sender repeats a request that has failed with err.
func isRetried(err error) bool {
	return err != nil && connect.CodeOf(err) != connect.CodeInvalidArgument
}

// Has implements assembly.Store.
func (s streamStore) Has(key stream.Key) bool { return s.CurrentMarkHash(key) != 0 }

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

// commitAssembledHistograms commits the classic histograms in b. It commits the request's native
// histograms, given as points, along with them. After a retryable error, the assembler keeps b for
// another attempt.
func (rc *Receiver) commitAssembledHistograms(ctx context.Context, session *assemblySession, token string, points []intake.Point, b *assembly.Batch, report Report) error {
	retry := true // stays true after a panic, so that the assembler keeps the batch
	defer func() { session.Finish(b, retry) }()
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
	retry = isRetried(err)
	return err
}

// runAssemblyLoop commits the classic histogram scrapes that become due while this member leads. It
// runs until ctx ends.
func (rc *Receiver) runAssemblyLoop(ctx context.Context) {
	var logLimiter throttle.Limiter[string]
	for range throttle.Ticks(ctx, assemblyInterval) {
		if !rc.Node.IsLeader() {
			rc.endSession(ctx)
			rc.Metrics.ObserveAssembly([assembly.Events]uint64{}, 0)
			continue
		}
		if err := rc.advanceAssembly(ctx, &logLimiter); err != nil && ctx.Err() == nil && logLimiter.Allow("failed", time.Minute) {
			rc.Errors.Log.Info("classic histograms not committed, will retry", "error", err)
		}
	}
}

// advanceAssembly is one round of the assembly loop on the leader.
func (rc *Receiver) advanceAssembly(ctx context.Context, logLimiter *throttle.Limiter[string]) error {
	session, err := rc.leadingSession(ctx)
	if err != nil {
		return err
	}

	if rc.Node.Admits() != nil {
		session.Pause(assemblyInterval)
	}
	err = rc.commitDueScrapes(ctx, session, logLimiter)
	return cmp.Or(err, rc.syncPending(ctx, session, false))
}

// commitDueScrapes commits the scrapes of classic histograms that have waited long enough for
// further series. No sender is waiting for a response, so rejections are logged instead. A sender
// learns of the problem only if one of its later requests is rejected for the same reason.
func (rc *Receiver) commitDueScrapes(ctx context.Context, session *assemblySession, logLimiter *throttle.Limiter[string]) error {
	for {
		b := session.Due(time.Now())
		if err := rc.commitWithoutSender(ctx, session, b, logLimiter); err != nil || !b.IsFull() {
			return err
		}
	}
}

func (rc *Receiver) commitWithoutSender(ctx context.Context, session *assemblySession, b *assembly.Batch, logLimiter *throttle.Limiter[string]) error {
	report := &remoteWriteReport{Report: new(remotewrite.Report)}
	err := rc.commitAssembledHistograms(ctx, session, "", nil, b, report)
	rc.RecordOutcomes(report.Outcomes())
	if err != nil || len(b.Points) == 0 {
		return err
	}

	rc.Metrics.ObserveRemoteWrite(report.Report)
	if report.RejectedCount > 0 && logLimiter.Allow("refused", time.Minute) {
		rc.Errors.Log.Warn("classic histograms rejected", "detail", report.Text())
	}
	return nil
}
