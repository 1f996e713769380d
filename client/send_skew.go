package client

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

const (
	// skewWarningInterval is the minimum time between two warnings of a wrong clock.
	skewWarningInterval = time.Hour

	// maxIdleClockLag bounds the lag of the log clock in a status. An idle leader advances it every few
	// seconds. With a larger bound, a program that sends only once must be further ahead to be reported.
	maxIdleClockLag = 10 * time.Second
)

// clockSkew compares the local clock with the log clock. It is safe for concurrent use.
type clockSkew struct {
	mu       sync.Mutex    // guards the fields below
	ahead    time.Duration // negative if the local clock is behind; 0 unless it is wrong
	warnedAt time.Time
}

// measureSkew returns the smallest error of the local clock that explains a response which has just arrived, or 0
// if that is tolerable. The member may have read its clock at any time since sentAt, so no delay counts as an error.
func measureSkew(sentAt, clusterClock time.Time) time.Duration {
	receivedAt := time.Now()
	if ahead := sentAt.Sub(clusterClock); ahead > api.MaxClockSkew {
		return ahead
	}
	if ahead := receivedAt.Sub(clusterClock); ahead < -api.MaxClockSkew {
		return ahead
	}
	return 0
}

// observeStatus takes a rough measurement, so that even the first write can report a wrong clock.
func (c *clockSkew) observeStatus(sentAt time.Time, res *dmtv1.StatusResponse) {
	if res.GetLeaderId() == "" {
		return // the log clock stands still
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.ahead = measureSkew(sentAt.Add(-maxIdleClockLag), res.GetClock().AsTime())
}

// observeIngest takes a measurement, and logs a wrong clock.
func (c *clockSkew) observeIngest(sentAt time.Time, res *dmtv1.IngestResponse, log *slog.Logger) {
	if res.GetClockUnsettled() {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.ahead = measureSkew(sentAt, time.UnixMilli(res.GetClockMs()))

	if c.ahead != 0 && sentAt.Sub(c.warnedAt) > skewWarningInterval {
		c.warnedAt = sentAt
		log.Warn("local clock differs from the cluster's clock", "ahead", c.ahead)
	}
}

// buildReport returns the report for an attempt that starts now, or nil if the clock seems right.
func (c *clockSkew) buildReport() *dmtv1.ClockReport {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ahead == 0 {
		return nil
	}
	return &dmtv1.ClockReport{AheadMs: c.ahead.Milliseconds(), SentMs: time.Now().UnixMilli()}
}

// withClockCheck extends try, which sends request, to report and measure the skew. Attempts must not overlap.
func (s *sender) withClockCheck(
	request *dmtv1.IngestRequest, try func(context.Context, *member) (*dmtv1.IngestResponse, error),
) func(context.Context, *member) (*dmtv1.IngestResponse, error) {
	return func(ctx context.Context, m *member) (*dmtv1.IngestResponse, error) {
		sentAt := time.Now()
		request.Clock = s.skew.buildReport()

		res, err := try(ctx, m)
		if err == nil {
			s.skew.observeIngest(sentAt, res, s.log)
		}
		return res, err
	}
}
