package client

import (
	"cmp"
	"context"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// skewWarningInterval is the minimum time between two warnings of a wrong clock.
	skewWarningInterval = time.Hour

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
	fittedAt time.Time     // last time at which offset matched the cluster's clock

	wasAgreed   bool      // the cluster has had an agreed clock
	needsStatus bool      // the clock has been set, so a status must precede the next batch
	graceEndsAt time.Time // see agreementGrace

	ahead    time.Duration // the error of the wall clock at the last response, plus any steps back since
	warnedAt time.Time

	steps        stepDetector
	skippedSteps map[*delta]time.Duration // the steps forward with which a pending delta has not moved
}

// clockSample is a reading of the cluster's clock.
type clockSample struct {
	clock    time.Time
	maxAge   time.Duration // how long ago the cluster may have read it
	isAgreed bool          // three voters agree on it
	logClock time.Time     // zero if the sample has none besides clock
}

// isBehindLog reports whether the sample is earlier than the log clock. One of the two is then wrong.
func (c clockSample) isBehindLog() bool { return c.logClock.Sub(c.clock) > api.MaxClockSkew }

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

// observeClock compares the clocks, and dates the waiting values if that settles the offset. The sample is from a
// request that began at the reading sent, and its maxAge excludes the time since. observeClock reports whether it could
// use the sample. The caller holds sender.mu.
func (s *sender) observeClock(sent clockReading, sample clockSample) bool {
	c := &s.nodeClock
	c.wasAgreed = c.wasAgreed || sample.isAgreed

	// A response can have waited for any time in a frozen process.
	received := s.readClocks()
	if received.stepSince(sent) != 0 || received.stepSince(c.steps.last) != 0 {
		return false
	}

	now := received.wall.Round(0)
	sample.maxAge += max(0, now.Sub(sent.wall))
	c.ahead = sample.measureSkew(now)
	residual := sample.measureSkew(now.Add(c.offset))

	// Without a step, a clock can lose time, as in a paused virtual machine, but it cannot gain much.
	hasClusterLostTime := c.isKnown && residual > time.Since(c.fittedAt)/driftDivisor+2*api.MaxClockSkew

	// A slow response can fit both times, and then changes nothing.
	isVague := c.isKnown && residual == 0 && sample.maxAge > api.MaxClockSkew

	switch {
	case !c.isKnown && sample.isBehindLog():
		// After a power cut, the node and the members can share an early time, and the spool would seem to be from the future.
		return true
	case c.ahead == 0 && !isVague:
		if c.offset != 0 {
			s.shiftDeltas(corrected, -c.offset, dated)
		}
		c.offset = 0
	case residual == 0 && c.wasAgreed:
	case sample.isAgreed && !hasClusterLostTime:
		c.offset = roundToBuckets(c.offset - residual)
	default:
		return true // either clock may be the wrong one
	}

	c.fittedAt = time.Now()
	if !c.isKnown {
		c.isKnown = true
		s.dateWaitingDeltas()
	}
	return true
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
func (s *sender) observeStatus(sent clockReading, res *dmtv1.StatusResponse) error {
	s.handleClockStep()

	s.mu.Lock()
	defer s.mu.Unlock()
	c := &s.nodeClock
	hasLeader := res.GetLeaderId() != ""
	sample := clockSample{clock: res.GetWallClock().AsTime(), isAgreed: res.GetClockAgreed(), logClock: res.GetClock().AsTime()}

	// A gateway that cannot reach its cluster has no clock.
	if res.GetWallClock() != nil && !s.observeClock(sent, sample) {
		return api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonTimeout}, "the local clock has jumped during the request")
	}

	// After an outage, two voters elect a leader before the third has started.
	if !hasLeader {
		c.graceEndsAt = time.Time{}
	} else if c.graceEndsAt.IsZero() {
		c.graceEndsAt = time.Now().Add(agreementGrace)
	}
	mayAgreeSoon := len(res.GetMembers()) >= 3 && (!hasLeader || time.Now().Before(c.graceEndsAt) && !sample.isBehindLog())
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
func (s *sender) observeIngest(sent clockReading, res *dmtv1.IngestResponse) {
	if res.GetClockUnsettled() {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	clock := time.UnixMilli(cmp.Or(res.GetWallClockMs(), res.GetClockMs()))
	isUsed := s.observeClock(sent, clockSample{clock: clock, isAgreed: res.GetClockAgreed(), logClock: time.UnixMilli(res.GetClockMs())})

	c := &s.nodeClock
	if isUsed && c.ahead != 0 && time.Since(c.warnedAt) > skewWarningInterval {
		c.warnedAt = time.Now()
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
	c := &s.nodeClock
	reading := s.readClocks()

	// If the clock has been set since it dated some values, the cluster must not reject them before they are dated
	// again. So the report gives the time of the earlier clock: that of the value that is furthest out.
	present := reading.wall.Add(c.correction() - reading.stepSince(c.steps.last))
	if b != nil && !b.wasRejected {
		earliest, latest := present, present
		for i, d := range b.deltas {
			start := time.Unix(b.encodedDeltas[i].Start, 0)
			if start.After(latest) && (b.isMisdated(i) || d.dating == recovered) {
				latest = start
			}
			if start.Before(earliest) && (b.isMisdated(i) || d.dating == recovered && predatesDmt(int64(d.createdUnix), present)) {
				earliest = start
			}
		}

		if latest.Sub(present) > window.MaxFuture/2 {
			present = latest
		} else {
			present = earliest
		}
	}

	sentMs := reading.wall.UnixMilli()
	return &dmtv1.ClockReport{AheadMs: c.ahead.Milliseconds(), SentMs: sentMs, CorrectionMs: present.UnixMilli() - sentMs}
}

// withClockCheck extends try, which sends request for b, to report and compare the clocks. Attempts must not overlap.
func (s *sender) withClockCheck(
	b *batch, request *dmtv1.IngestRequest, try func(context.Context, *member) (*dmtv1.IngestResponse, error),
) func(context.Context, *member) (*dmtv1.IngestResponse, error) {
	return func(ctx context.Context, m *member) (*dmtv1.IngestResponse, error) {
		sent := s.readClocks()
		request.Clock = s.buildClockReport(b)

		res, err := try(ctx, m)
		switch {
		case err == nil:
			s.observeIngest(sent, res)
		case classifyError(err).reason == api.ReasonClocksDiffer:
			// While all batches wait, only a status can show which clock is wrong. The next attempt asks again.
			_, _ = s.requestWriteStatus(ctx, m)
		}
		return res, err
	}
}
