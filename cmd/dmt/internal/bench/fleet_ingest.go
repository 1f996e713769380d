package bench

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/bench/fleet"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

const (
	// sendRoundSeconds is how long scrapes are collected before they are sent together as one
	// round. It equals Prometheus' default batch_send_deadline.
	sendRoundSeconds = 5

	// maxCatchUpAttempts limits the attempts to catch up with the current time after sending the past
	// data. Each attempt sends the data that became due during the previous attempt.
	maxCatchUpAttempts = 10

	writeRetryPause  = 250 * time.Millisecond
	progressInterval = 30 * time.Second
)

// ingestSnapshot holds the fleet scenario's counters at a moment when no write request is in
// flight.
type ingestSnapshot struct {
	takenAt            time.Time
	sentPointCount     uint64
	countersByServer   []processCounters
	flushCountByServer []uint64
}

func (r *fleetRun) takeIngestSnapshot(ctx context.Context) (ingestSnapshot, error) {
	c := ingestSnapshot{takenAt: time.Now(), sentPointCount: r.sentDataManifest.Points}
	for _, s := range r.servers {
		f, err := s.readFlushState(ctx)
		if err != nil {
			return c, err
		}
		n, err := s.currentCounters()
		if err != nil {
			return c, err
		}
		c.countersByServer, c.flushCountByServer = append(c.countersByServer, n), append(c.flushCountByServer, f.flushCount)
	}
	return c, nil
}

// ingest sends the past data at full speed and then further data in real time. It waits until the
// servers are idle.
func (r *fleetRun) ingest(ctx context.Context, f *fleet.Fleet) error {
	o := r.options
	r.printProgress("sending %v of history of %s series", o.historyDuration, cli.WithThousands(uint64(r.sentDataManifest.Series)))
	if err := r.measureIngest(ctx, "history", func() error { return r.sendHistory(ctx, f) }); err != nil {
		return err
	}
	if o.liveDuration > 0 {
		if err := r.measureRealTimeIngest(ctx, f); err != nil {
			return err
		}
	}
	err := errors.Join(
		r.reportServerMemory("resident", "VmRSS", "after ingest, with mapped pages of files"),
		r.reportServerMemory("anonymous", "RssAnon", "after ingest, without those pages"))
	if err != nil {
		return err
	}
	for i, s := range r.servers {
		r.reportResult("retried"+r.resultSuffix(i), float64(s.retriedCount.Load()), "requests", "after status 429 or 5xx")
		r.reportResult("rejected"+r.resultSuffix(i), float64(s.rejectedCount.Load()), "requests", "in whole or in part")
	}
	if o.liveDuration == 0 {
		return nil // sendHistory has already waited for the servers to become idle
	}
	return r.waitUntilFlushedAndIdle(ctx)
}

// sendHistory sends the scrapes with past timestamps at full speed. It then waits until the servers
// have flushed them, so that the flush does not distort later measurements. With --live, it keeps
// sending current scrapes while it waits.
func (r *fleetRun) sendHistory(ctx context.Context, f *fleet.Fleet) error {
	// Without a pause, most of the history would queue up behind the first scrapes.
	firstRound := min(r.sentDataManifest.IntervalSeconds, wholeSeconds(r.options.historyDuration))
	if err := r.sendUntil(ctx, f, r.sentDataManifest.Begin+firstRound); err != nil {
		return err
	}
	if err := r.awaitFirstScrapes(ctx); err != nil {
		return err
	}
	if err := r.sendUntil(ctx, f, r.sentDataManifest.Begin+wholeSeconds(r.options.historyDuration)); err != nil {
		return err
	}
	if r.options.liveDuration == 0 {
		return r.waitUntilFlushedAndIdle(ctx)
	}
	for try := 0; try < maxCatchUpAttempts && r.sendLag() > sendRoundSeconds*time.Second; try++ {
		if err := r.sendUntil(ctx, f, r.logClockNow().Unix()); err != nil {
			return err
		}
	}
	if err := r.awaitFlushes(ctx, func() error { return r.sendUntil(ctx, f, r.sentDataManifest.End+sendRoundSeconds) }); err != nil {
		return err
	}
	return r.sendUntil(ctx, f, r.sentDataManifest.End+wholeSeconds(r.opts.warmUp))
}

// measureRealTimeIngest measures the cost of ingest under a steady real-time load.
//
// The measurement should last a multiple of the flush interval. It includes flushing some earlier
// points, but misses the flush of its own last points. With such a length, these two errors cancel.
func (r *fleetRun) measureRealTimeIngest(ctx context.Context, f *fleet.Fleet) error {
	live := r.options.liveDuration
	r.printProgress("sending in real time for %v", live)
	send := func() error {
		if err := r.sendUntil(ctx, f, r.sentDataManifest.End+wholeSeconds(live)); err != nil {
			return err
		}
		r.reportResult("live_lag", r.sendLag().Seconds(), "s", "from the last scrape to its acknowledgement; more than a few mean that ingest did not keep up")
		return nil
	}

	stopWatching := r.watchMemory()
	err := r.runWithProfile(ctx, "live", live, func() error {
		return r.measureIngest(ctx, "live", func() error { return r.runWithDashboards(ctx, send) })
	})
	peak := stopWatching()
	if err == nil && peak.anonymousBytes > 0 {
		r.reportResult("live_anonymous", float64(peak.anonymousBytes)/(1<<20), "MiB", "the most in real time, without mapped pages of files")
	}
	return err
}

// sendLag returns the age of the newest scrape that has been sent.
func (r *fleetRun) sendLag() time.Duration {
	return r.logClockNow().Sub(time.Unix(r.sentDataManifest.End-1, 0))
}

// measureIngest runs send, and reports the CPU time and bytes written per point sent.
func (r *fleetRun) measureIngest(ctx context.Context, phase string, send func() error) error {
	before, err := r.takeIngestSnapshot(ctx)
	if err != nil {
		return err
	}
	if err := send(); err != nil {
		return err
	}
	after, err := r.takeIngestSnapshot(ctx)
	if err != nil || after.sentPointCount == before.sentPointCount {
		return err
	}
	points, elapsed := float64(after.sentPointCount-before.sentPointCount), after.takenAt.Sub(before.takenAt).Seconds()
	r.reportResult(phase+"_points", points, "points", "in %.1f s", elapsed)
	if !r.servers[0].hasProcessCounters {
		return nil
	}
	r.reportComparison(phase+"_cpu", "us/point", func(i int) serverMeasurement {
		cpu := (after.countersByServer[i].cpuTime - before.countersByServer[i].cpuTime).Seconds()
		return serverMeasurement{value: cpu * 1e6 / points, note: fmt.Sprintf("%.2f cores", cpu/elapsed)}
	})
	r.reportComparison(phase+"_written", "B/point", func(i int) serverMeasurement {
		written := after.countersByServer[i].writtenBytes - before.countersByServer[i].writtenBytes
		note := "in write calls"
		if r.servers[i].product() == productDMT {
			note += fmt.Sprintf("; %d flushes", after.flushCountByServer[i]-before.flushCountByServer[i])
		}
		return serverMeasurement{value: float64(written) / points, note: note}
	})
	return nil
}

// sendUntil sends all scrapes before the Unix time end, and never sends a scrape ahead of its
// timestamp. It sends in rounds. A round contains each pod at most once and finishes before the
// next starts, which keeps the points of each series in order.
func (r *fleetRun) sendUntil(ctx context.Context, f *fleet.Fleet, end int64) error {
	reported := time.Now()
	for r.sentDataManifest.End < end {
		to := min(r.sentDataManifest.End+min(sendRoundSeconds, r.sentDataManifest.IntervalSeconds), end)
		requests := f.Scrape(r.sentDataManifest.End, to)
		if err := sleepUntil(ctx, time.Unix(to-1, 0).Add(-r.clockOffset)); err != nil {
			return err
		}
		if err := r.sendToAllServers(ctx, requests); err != nil {
			return err
		}
		r.sentDataManifest.End = to
		r.sentDataManifest.Totals = f.Totals().Add(r.earlierTotals)
		if time.Since(reported) > progressInterval {
			reported = time.Now()
			r.printProgress("%s points sent, %v of data to go", cli.WithThousands(r.sentDataManifest.Points), time.Duration(end-to)*time.Second)
		}
	}
	return nil
}

// sendToAllServers sends the same requests to all servers concurrently.
func (r *fleetRun) sendToAllServers(ctx context.Context, requests [][]byte) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var senders sync.WaitGroup
	for _, s := range r.servers {
		var taken atomic.Int64
		for range min(cmp.Or(r.opts.clientCount, 1), len(requests)) {
			senders.Go(func() {
				for i := taken.Add(1); i <= int64(len(requests)); i = taken.Add(1) {
					if err := s.sendRemoteWrite(ctx, requests[i-1]); err != nil {
						cancel(s.annotateError(fmt.Errorf("remote write: %w", err)))
						return
					}
				}
			})
		}
	}
	senders.Wait()
	return context.Cause(ctx)
}

// sendRemoteWrite sends one remote write request. Like Prometheus, it retries while the server is
// unavailable, and drops a request whose data is rejected. Any other failure is an error.
func (s *measuredServer) sendRemoteWrite(ctx context.Context, body []byte) error {
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout())
	defer cancel()
	for {
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, s.url+"/api/v1/write", bytes.NewReader(body))
		if err != nil {
			return err
		}
		req.Header = http.Header{"Content-Type": {"application/x-protobuf"}, "Content-Encoding": {"snappy"}}
		_, err = s.run.doRequest(req)
		var status *statusError
		switch {
		case !errors.As(err, &status):
			return err
		case status.code == http.StatusBadRequest, status.code == http.StatusRequestEntityTooLarge:
			if s.rejectedCount.Add(1) == 1 {
				s.run.printProgress("%s rejected a request: %v", s.name, err)
			}
			return nil
		case status.code != http.StatusTooManyRequests && status.code < http.StatusInternalServerError:
			return err
		}
		s.retriedCount.Add(1)
		if waitErr := sleepUntil(ctx, time.Now().Add(writeRetryPause)); waitErr != nil {
			return fmt.Errorf("%w while retrying after %w", waitErr, err)
		}
	}
}
