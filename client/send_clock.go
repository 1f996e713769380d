package client

import (
	"context"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
)

const (
	// skewWarningInterval is the minimum time between two warnings of a wrong clock.
	skewWarningInterval = time.Hour

	// maxIdleClockLag bounds the lag of the log clock in a status. An idle leader advances it every few
	// seconds. With a larger bound, a program that sends only once must be further ahead to be reported.
	maxIdleClockLag = 10 * time.Second

	// agreementGrace is how long a client with a doubtful clock waits for the third voter after an outage. A longer
	// time would delay such a client more while a voter is down.
	agreementGrace = 5 * time.Second

	// firstComparisonDelay is the time from the first recorder to the first comparison of the clocks, unless a flush
	// comes earlier. A clock that is set forward within it seems to have been frozen.
	firstComparisonDelay = time.Second

	// driftDivisor bounds the drift of a clock to one part in so many. Real clocks drift a hundred times less.
	driftDivisor = 100
)

// nodeClock relates the node's wall clock to the cluster's clock; see "Wrong clocks" in DESIGN.md. It is guarded by
// sender.mu.
type nodeClock struct {
	offset   time.Duration // whole buckets to add to the wall clock
	isKnown  bool          // offset is valid
	wasKnown bool          // offset has been valid, and has followed the monotonic clock since
	fittedAt time.Time     // last time at which offset matched the cluster's clock

	wasAgreed   bool      // the cluster has had an agreed clock
	needsStatus bool      // the clock has been set, so a status must precede the next batch
	graceEndsAt time.Time // see agreementGrace

	ahead    time.Duration // the error of the wall clock at the last response; 0 if it was tolerable
	warnedAt time.Time

	steps stepDetector
}

// clockSample is a reading of the cluster's clock.
type clockSample struct {
	clock    time.Time
	maxAge   time.Duration // how long ago the cluster may have read it
	isAgreed bool          // three voters agree on it
}

// measureSkew returns the smallest error of the present time now that explains the sample, or 0 if that is tolerable.
func (c clockSample) measureSkew(now time.Time) time.Duration {
	ahead := now.Sub(c.clock)
	switch {
	case ahead-c.maxAge > api.MaxClockSkew:
		return ahead - c.maxAge
	case ahead < -api.MaxClockSkew:
		return ahead
	}
	return 0
}

// observeClock compares the clocks, and dates the waiting values if that settles the offset. The caller holds sender.mu.
func (s *sender) observeClock(sample clockSample) {
	c := &s.nodeClock
	c.wasAgreed = c.wasAgreed || sample.isAgreed
	if s.hasUnhandledStep() {
		return
	}

	now := s.now()
	c.ahead = sample.measureSkew(now)
	residual := sample.measureSkew(now.Add(c.offset))

	// A clock that nobody sets can lose time, as in a paused virtual machine, but it cannot gain much.
	hasClusterLostTime := c.isKnown && residual > time.Since(c.fittedAt)/driftDivisor+2*api.MaxClockSkew

	switch {
	case c.ahead == 0 && (!c.isKnown || sample.maxAge <= api.MaxClockSkew):
		c.offset = 0
	case residual == 0 && c.wasKnown:
	case sample.isAgreed && !hasClusterLostTime:
		c.offset = roundToBuckets(c.offset - residual)
	default:
		return // nobody knows which clock is right
	}

	c.fittedAt = time.Now()
	if !c.isKnown {
		c.isKnown, c.wasKnown = true, true
		s.dateWaitingDeltas()
	}
}

func roundToBuckets(d time.Duration) time.Duration { return d.Round(bucketSeconds * time.Second) }

// compareClocksEarly fetches the status before the first flush needs it, because a time server often sets the clock
// in the first seconds after a boot.
func (s *sender) compareClocksEarly() {
	if !throttle.Sleep(s.ctx, firstComparisonDelay) {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.clusterInfo.isFresh(time.Now()) {
		s.requestClusterInfo()
	}
}

// observeStatus takes the measurement that precedes the first write. It returns a temporary error if the values
// should wait for a better one.
func (s *sender) observeStatus(sentAt time.Time, res *dmtv1.StatusResponse) error {
	s.handleClockStep()

	s.mu.Lock()
	defer s.mu.Unlock()
	c := &s.nodeClock
	hasLeader := res.GetLeaderId() != "" // otherwise the log clock stands still
	switch {
	case res.GetAgreedClock() != nil:
		s.observeClock(clockSample{clock: res.GetAgreedClock().AsTime(), maxAge: time.Since(sentAt), isAgreed: true})
	case hasLeader:
		s.observeClock(clockSample{clock: res.GetClock().AsTime(), maxAge: time.Since(sentAt) + maxIdleClockLag})
	}

	// After an outage, two voters elect a leader before the third has started.
	if !hasLeader {
		c.graceEndsAt = time.Time{}
	} else if c.graceEndsAt.IsZero() {
		c.graceEndsAt = time.Now().Add(agreementGrace)
	}
	mayAgreeSoon := len(res.GetMembers()) >= 3 && (!hasLeader || time.Now().Before(c.graceEndsAt))
	if !c.isKnown && mayAgreeSoon {
		cause := "the members have not yet agreed on the time"
		if !hasLeader {
			cause = "the cluster has no leader"
		}
		return api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonNoLeader, RetryAfterMs: api.ShortRetryMs}, "%s", cause)
	}

	c.needsStatus = false
	return nil
}

// observeIngest takes a measurement, and logs a wrong clock.
func (s *sender) observeIngest(sentAt time.Time, res *dmtv1.IngestResponse) {
	if res.GetClockUnsettled() {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.observeClock(clockSample{clock: time.UnixMilli(res.GetClockMs()), maxAge: time.Since(sentAt), isAgreed: res.GetClockAgreed()})

	c := &s.nodeClock
	if c.ahead != 0 && sentAt.Sub(c.warnedAt) > skewWarningInterval {
		c.warnedAt = sentAt
		s.log.Warn("local clock differs from the cluster's clock", "ahead", c.ahead, "correction", c.correction())
	}
}

// correction returns the time to add to the wall clock for a value without a timestamp.
func (c *nodeClock) correction() time.Duration {
	if c.isKnown {
		return c.offset
	}
	return 0
}

// buildClockReport returns the report for an attempt that starts now. b may be nil.
func (s *sender) buildClockReport(b *batch) *dmtv1.ClockReport {
	s.mu.Lock()
	defer s.mu.Unlock()
	nowMs := s.now().UnixMilli()
	report := &dmtv1.ClockReport{
		AheadMs:      s.nodeClock.ahead.Milliseconds(),
		SentMs:       nowMs,
		CorrectionMs: s.nodeClock.correction().Milliseconds(),
	}

	// If the clock was set after it had dated these values, the cluster must not reject them before they are dated
	// again. So the report has the time of that earlier clock.
	if b == nil || b.wasRejected {
		return report
	}
	for i, d := range b.deltas {
		if b.isMisdated(i) || d.dating == recovered && d.bucketStart*1000 > nowMs+report.CorrectionMs {
			report.CorrectionMs = b.encodedDeltas[i].Start*1000 - nowMs
		}
	}
	return report
}

// withClockCheck extends try, which sends request for b, to report and compare the clocks. Attempts must not overlap.
func (s *sender) withClockCheck(
	b *batch, request *dmtv1.IngestRequest, try func(context.Context, *member) (*dmtv1.IngestResponse, error),
) func(context.Context, *member) (*dmtv1.IngestResponse, error) {
	return func(ctx context.Context, m *member) (*dmtv1.IngestResponse, error) {
		sentAt := time.Now()
		request.Clock = s.buildClockReport(b)

		res, err := try(ctx, m)
		switch {
		case err == nil:
			s.observeIngest(sentAt, res)
		case classifyError(err).reason == api.ReasonClocksDiffer:
			// While all batches wait, only a status can show which clock is wrong. The next attempt asks again.
			_, _ = s.requestWriteStatus(ctx, m)
		}
		return res, err
	}
}
