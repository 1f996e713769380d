package server

import (
	"errors"
	"math"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/internal/query/usage"
	"github.com/distributed-median-tracker/dmt/storage"
)

// forecastInterval is the least time between two forecasts for /metrics. A smaller value follows a delete
// sooner, but reads thousands of pages more often.
const forecastInterval = 5 * time.Minute

// forecastCache holds the forecast for /metrics, so that a scrape never waits for the disk. A member
// without scrapes computes none.
type forecastCache struct {
	latest atomic.Pointer[usage.Forecast] // nil while unknown
	wanted chan struct{}                  // unbuffered; refreshForecasts receives only when a refresh is due
}

// refreshForecasts serves the requests of forecastSecondsUntilFull until the server shuts down.
func (s *Server) refreshForecasts() {
	ctx := s.shutdownCtx
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.forecasts.wanted:
		}

		report, err := s.raftNode.Store().Usage(ctx, usage.Options{})
		if err != nil && ctx.Err() == nil && !errors.Is(err, storage.ErrNotInitialised) {
			s.log.Warn("cannot forecast the disk usage", "error", err)
		}
		if report.Forecast != nil {
			report.Forecast.Prepare()
		}
		s.forecasts.latest.Store(report.Forecast)

		if !throttle.Sleep(ctx, forecastInterval) {
			return
		}
	}
}

// forecastSecondsUntilFull applies the cached forecast to the present free space, and requests a new
// forecast if one is due. It returns +Inf if the disk lasts, and NaN if that is not known.
func (s *Server) forecastSecondsUntilFull() float64 {
	forecast := s.forecasts.latest.Load()
	select {
	case s.forecasts.wanted <- struct{}{}:
	default:
	}

	left, isKnown := s.readDisk().TimeUntilFull(forecast)
	switch {
	case !isKnown:
		return math.NaN()
	case left == usage.Never:
		return math.Inf(1)
	}
	return left.Seconds()
}
