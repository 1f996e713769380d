package attempt

import (
	"context"
	"io"
	"math/rand/v2"
	"net/http"
	"path"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
)

const (
	// probesPerLimit bounds the mean number of probes within a stall limit. Behind a load balancer, more probes are
	// more likely to find the server that has the request.
	probesPerLimit = 25

	// maxUnconfirmedWork is how long a ready server that cannot confirm a request is assumed to work on it. It is
	// the time limit of a query.
	maxUnconfirmedWork = time.Minute

	// maxJitter is the delay of a probe up to which its link counts as idle. With a smaller value a frozen server
	// holds more uploads, and with a larger one more uploads stall in a tunnel.
	maxJitter = 10 * time.Millisecond

	// packetBytes is the part of an upload that crosses a link in one piece.
	packetBytes = 1400

	// maxProbeResponseBytes bounds the body that is read in order to reuse the connection.
	maxProbeResponseBytes = 4 << 10
)

// startProbes asks the server about the request r whenever two reports are missing. The returned ID identifies
// r, and is empty if there will be no probes. stop waits for a running probe.
func (a *attempt) startProbes(client HTTPClient, r *http.Request) (id string, stop func()) {
	silence := 2 * a.Limit / reportsPerLimit

	// The factor allows for a second upload on the same link.
	uploadTime := 2 * progress.MinClientRate.TimeFor(r.ContentLength)
	if a.Kind == Upload && uploadTime < silence {
		return "", func() {} // a retry costs as little as a probe
	}

	id = strconv.FormatUint(rand.Uint64(), 36)
	ctx, cancel := context.WithCancel(a.ctx)
	probe := a.newProbe(ctx, r, id)
	hasPathPrefix := probe.URL.Path != "/readyz"
	done := make(chan struct{})

	timer := time.AfterFunc(silence, func() {
		defer close(done)
		var probeCount, delayedCount int
		for ctx.Err() == nil {
			a.mu.Lock()
			hasReports, wasConnIdle := a.hasReports, a.wasConnIdle
			_, seesAcks := readSendQueue(a.conn)
			a.mu.Unlock()
			if hasReports {
				return
			}

			state, isReady, delay := a.sendProbe(client, probe)
			if state == stateLost {
				return
			}

			probeCount++
			if delay > maxJitter {
				delayedCount++
			}

			// TCP's acknowledgements show an upload's progress, unless a tunnel sends them early. Its link is then
			// busy, and delays most probes, by a random part of a packet's time at least. Both factors allow for chance.
			age := time.Since(a.began)
			isLinkBusy := 3*delayedCount >= probeCount
			mayBeInTunnel := isLinkBusy && age < 4*delay*time.Duration(r.ContentLength/packetBytes)
			mayBeArriving := age < uploadTime && (!seesAcks || mayBeInTunnel)

			// Readiness says nothing about the request if a proxy may have chosen another server, or if a
			// firewall may have forgotten the connection.
			mayBeWorking := state == "" && a.Kind != Upload && !hasPathPrefix && age < maxUnconfirmedWork
			isPlausible := isReady && !wasConnIdle && (mayBeWorking || mayBeArriving)

			// After equal pauses, each probe could arrive just as a packet ends.
			pause := time.Duration((0.5 + rand.Float64()) * float64(a.Limit/probesPerLimit))
			if state == stateRunning || isPlausible {
				a.advance()
				pause = a.Limit / reportsPerLimit
			}

			throttle.Sleep(ctx, pause)
		}
	})

	return id, func() {
		cancel()
		if !timer.Stop() {
			<-done
		}
	}
}

// newProbe returns a probe for the server of r, whose path ends with a service and a method.
func (a *attempt) newProbe(ctx context.Context, r *http.Request, id string) *http.Request {
	target := *r.URL
	base, _, _ := strings.Cut(path.Dir(path.Dir(target.Path)), api.PinnedRoot)
	target.Path = path.Join("/", base, "readyz")
	if a.Kind == StaleRead {
		target.RawQuery = "noleader"
	}

	header := http.Header{findHeader: {id}, directHeader: {directValue}}
	for _, name := range []string{"Authorization", "User-Agent"} { // a proxy may require them
		if value := r.Header.Get(name); value != "" {
			header.Set(name, value)
		}
	}

	probe := &http.Request{Method: http.MethodGet, URL: &target, Header: header, Body: http.NoBody}
	return probe.WithContext(ctx)
}

// sendProbe returns the state of the attempt, which is empty if the server does not tell it, and the queueing
// delay of the probe.
func (a *attempt) sendProbe(client HTTPClient, probe *http.Request) (state string, isReady bool, delay time.Duration) {
	res, delay, err := a.Delays.send(client, probe.Clone(probe.Context()))
	if err != nil {
		return "", false, 0
	}

	// The body is of no use, and neither are its errors.
	_, _ = io.CopyN(io.Discard, res.Body, maxProbeResponseBytes)
	_ = res.Body.Close()
	return res.Header.Get(attemptHeader), res.StatusCode == http.StatusOK, delay
}
