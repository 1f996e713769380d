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
	// roundSeconds is how long scrapes are collected before they are sent: the default
	// batch_send_deadline of Prometheus.
	roundSeconds = 5

	// maxCatchUps bounds the attempts to reach the present after the history. Each sends
	// the data that fell due during the previous one.
	maxCatchUps = 10

	writeRetryPause = 250 * time.Millisecond
	progressEvery   = 30 * time.Second
)

// checkpoint is the state of a run between two rounds, when no request is in flight.
type checkpoint struct {
	at       time.Time
	points   uint64
	counters []counters // by subject
	flushes  []uint64
}

func (r *fleetRun) checkpoint(ctx context.Context) (checkpoint, error) {
	c := checkpoint{at: time.Now(), points: r.sent.Points}
	for _, s := range r.subjects {
		f, err := s.flushState(ctx)
		if err != nil {
			return c, err
		}
		n, err := s.counters()
		if err != nil {
			return c, err
		}
		c.counters, c.flushes = append(c.counters, n), append(c.flushes, f.count)
	}
	return c, nil
}

// ingest sends the history and the live data, and leaves the subjects idle.
func (r *fleetRun) ingest(ctx context.Context, f *fleet.Fleet) error {
	o := r.options
	r.say("sending %v of history of %s series", o.history, cli.Grouped(uint64(o.series)))
	if err := r.measureIngest(ctx, "history", func() error { return r.sendHistory(ctx, f) }); err != nil {
		return err
	}
	if o.live > 0 {
		if err := r.measureLive(ctx, f); err != nil {
			return err
		}
	}
	err := errors.Join(
		r.reportMemory("resident", "VmRSS", "after ingest, with mapped pages of files"),
		r.reportMemory("anonymous", "RssAnon", "after ingest, without those pages"))
	if err != nil {
		return err
	}
	for i, s := range r.subjects {
		r.report("retried"+subjectSuffix[i], float64(s.retried.Load()), "requests", "after status 429 or 5xx")
		r.report("rejected"+subjectSuffix[i], float64(s.rejected.Load()), "requests", "in whole or in part")
	}
	if o.live == 0 {
		return nil // sendHistory has settled
	}
	return r.settle(ctx)
}

// sendHistory returns when the history is flushed, so that its cost does not fall into the
// live phase. If that phase follows, the fleet is sent on in real time meanwhile.
func (r *fleetRun) sendHistory(ctx context.Context, f *fleet.Fleet) error {
	if err := r.sendUntil(ctx, f, r.sent.Begin+seconds(r.options.history)); err != nil {
		return err
	}
	if r.options.live == 0 {
		return r.settle(ctx)
	}
	for try := 0; try < maxCatchUps && r.lag() > roundSeconds*time.Second; try++ {
		if err := r.sendUntil(ctx, f, r.now().Unix()); err != nil {
			return err
		}
	}
	if err := r.awaitFlushes(ctx, func() error { return r.sendUntil(ctx, f, r.sent.End+roundSeconds) }); err != nil {
		return err
	}
	return r.sendUntil(ctx, f, r.sent.End+seconds(r.args.warmUp))
}

// measureLive measures a window of a steady load. The window pays for the flush of points
// before it, and not for that of its last points; the two cancel if its length is a multiple
// of the time between flushes.
func (r *fleetRun) measureLive(ctx context.Context, f *fleet.Fleet) error {
	live := r.options.live
	r.say("sending in real time for %v", live)
	return r.profile(ctx, "live", live, func() error {
		if err := r.measureIngest(ctx, "live", func() error { return r.sendUntil(ctx, f, r.sent.End+seconds(live)) }); err != nil {
			return err
		}
		r.report("live_lag", r.lag().Seconds(), "s", "from the last scrape to its acknowledgement; more than a few mean that ingest did not keep up")
		return nil
	})
}

// lag returns how far the sent data are behind the clock.
func (r *fleetRun) lag() time.Duration { return r.now().Sub(time.Unix(r.sent.End-1, 0)) }

// measureIngest reports the cost of the points that send sends.
func (r *fleetRun) measureIngest(ctx context.Context, phase string, send func() error) error {
	before, err := r.checkpoint(ctx)
	if err != nil {
		return err
	}
	if err := send(); err != nil {
		return err
	}
	after, err := r.checkpoint(ctx)
	if err != nil || after.points == before.points {
		return err
	}
	points, elapsed := float64(after.points-before.points), after.at.Sub(before.at).Seconds()
	r.report(phase+"_points", points, "points", "in %.1f s", elapsed)
	if !r.subjects[0].metered {
		return nil
	}
	r.compare(phase+"_cpu", "us/point", func(i int) reading {
		cpu := (after.counters[i].cpu - before.counters[i].cpu).Seconds()
		return reading{value: cpu * 1e6 / points, note: fmt.Sprintf("%.2f cores", cpu/elapsed)}
	})
	r.compare(phase+"_written", "B/point", func(i int) reading {
		written := after.counters[i].writtenBytes - before.counters[i].writtenBytes
		note := "in write calls"
		if !r.subjects[i].isPrometheus() {
			note += fmt.Sprintf("; %d flushes", after.flushes[i]-before.flushes[i])
		}
		return reading{value: float64(written) / points, note: note}
	})
	return nil
}

// sendUntil sends the scrapes before a Unix time in rounds, none before it is due. A round
// has each pod at most once and ends before the next begins, which keeps series in order.
func (r *fleetRun) sendUntil(ctx context.Context, f *fleet.Fleet, end int64) error {
	reported := time.Now()
	for r.sent.End < end {
		to := min(r.sent.End+min(roundSeconds, r.sent.IntervalSeconds), end)
		requests := f.Scrape(r.sent.End, to)
		if err := sleepUntil(ctx, time.Unix(to-1, 0).Add(-r.ahead)); err != nil {
			return err
		}
		if err := r.sendRound(ctx, requests); err != nil {
			return err
		}
		r.sent.End, r.sent.Totals = to, f.Totals()
		if time.Since(reported) > progressEvery {
			reported = time.Now()
			r.say("%s points sent, %v of data to go", cli.Grouped(r.sent.Points), time.Duration(end-to)*time.Second)
		}
	}
	return nil
}

// sendRound sends the same requests to all subjects at once.
func (r *fleetRun) sendRound(ctx context.Context, requests [][]byte) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var senders sync.WaitGroup
	for _, s := range r.subjects {
		var taken atomic.Int64
		for range min(cmp.Or(r.args.clients, 1), len(requests)) {
			senders.Go(func() {
				for i := taken.Add(1); i <= int64(len(requests)); i = taken.Add(1) {
					if err := s.write(ctx, requests[i-1]); err != nil {
						cancel(s.explain(fmt.Errorf("remote write: %w", err)))
						return
					}
				}
			})
		}
	}
	senders.Wait()
	return context.Cause(ctx)
}

// write sends one request. Like Prometheus, it retries while the server is unavailable and
// goes on after rejected data. Other failures are errors.
func (s *subject) write(ctx context.Context, body []byte) error {
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout())
	defer cancel()
	for {
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, s.url+"/api/v1/write", bytes.NewReader(body))
		if err != nil {
			return err
		}
		req.Header = http.Header{"Content-Type": {"application/x-protobuf"}, "Content-Encoding": {"snappy"}}
		_, err = s.bench.do(req)
		var status *statusError
		switch {
		case !errors.As(err, &status):
			return err
		case status.code == http.StatusBadRequest, status.code == http.StatusRequestEntityTooLarge:
			if s.rejected.Add(1) == 1 {
				s.bench.say("%s rejected a request: %v", s.name, err)
			}
			return nil
		case status.code != http.StatusTooManyRequests && status.code < http.StatusInternalServerError:
			return err
		}
		s.retried.Add(1)
		if waitErr := sleepUntil(ctx, time.Now().Add(writeRetryPause)); waitErr != nil {
			return fmt.Errorf("%w after %w", waitErr, err)
		}
	}
}
