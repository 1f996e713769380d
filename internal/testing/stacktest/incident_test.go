//go:build stack && linux

package stacktest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"

	promclient "github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/distributed-median-tracker/dmt/window"
)

// incidentScrape holds the requests that the service serves before one scrape.
type incidentScrape struct {
	hasRestarted, isDown bool
	served, timedOut     int
}

// incident returns the scrapes of a service that is healthy, then has time-outs under a new label
// set, then crashes again and again, and recovers. A scrape has 15 s of 500 requests a second.
func incident() (scrapes []incidentScrape) {
	const perScrape = 7500
	healthy := func(n int) {
		for range n {
			scrapes = append(scrapes, incidentScrape{served: perScrape})
		}
	}

	scrapes = append(scrapes, incidentScrape{served: 30 * perScrape})
	healthy(4)
	scrapes = append(scrapes, incidentScrape{served: perScrape - 2400, timedOut: 2400})
	healthy(2)
	for i, life := range []int{2, 3, 2, 2, 4, 2, 3, 6} {
		if i%3 == 2 {
			scrapes = append(scrapes, incidentScrape{isDown: true})
		}
		scrapes = append(scrapes, incidentScrape{hasRestarted: true, served: perScrape * (1 + i) / 10})
		healthy(life - 1)
	}
	return scrapes
}

// incidentService plays one incidentScrape for each scrape, and is idle after the last.
type incidentService struct {
	mu        sync.Mutex
	remaining []incidentScrape
	random    *rand.Rand
	registry  *promclient.Registry
	seconds   *promclient.HistogramVec
}

func (s *incidentService) restart() {
	s.seconds = promclient.NewHistogramVec(promclient.HistogramOpts{Name: "pay_seconds"}, []string{"status"})
	s.registry = promclient.NewRegistry()
	s.registry.MustRegister(s.seconds)
}

func (s *incidentService) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()

	var scrape incidentScrape
	if len(s.remaining) > 0 {
		scrape, s.remaining = s.remaining[0], s.remaining[1:]
	}
	if scrape.isDown {
		http.Error(w, "starting", http.StatusServiceUnavailable)
		return
	}
	if scrape.hasRestarted {
		s.restart()
	}

	for range scrape.served {
		s.seconds.WithLabelValues("200").Observe(s.random.ExpFloat64() / 20)
	}
	for range scrape.timedOut {
		s.seconds.WithLabelValues("504").Observe(6)
	}
	promhttp.HandlerFor(s.registry, promhttp.HandlerOpts{}).ServeHTTP(w, r)
}

func (s *incidentService) hasEnded() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.remaining) == 0
}

func TestStack_CountsAFirstBurstAndACrashLoop(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	leader, _ := c.waitForLeader(1)

	service := &incidentService{remaining: incident(), random: rand.New(rand.NewPCG(1, 0))}
	service.restart()
	target := httptest.NewServer(service)
	t.Cleanup(target.Close)

	job := fmt.Sprintf("scrape_configs: [{job_name: pay, static_configs: [{targets: [%q]}]}]\n", target.Listener.Addr())
	prom := startPrometheus(t, freeAddrs(t, 1)[0], fmt.Sprintf(prometheusConfig, leader.addr)+job, t.TempDir())

	// A busy machine can make a scrape time out, so the reference is the samples that Prometheus has.
	var want seriesCounts
	waitFor(t, "the counts of the incident", func() (err error) {
		if !service.hasEnded() {
			return errors.New("the incident goes on")
		}
		if want, err = prom.computeCounts(); err != nil {
			return err
		}
		return c.compareCounts(want)
	})

	timedOut := window.Metric(`pay_seconds{cluster="prometheus",job="pay",region="test",status="504"}`)
	if _, values := want.sumOfScraper("prometheus"); want[timedOut] != 2400 || values < 100_000 {
		t.Errorf("the counts are %v, want 2400 time-outs among at least 100,000 values", want)
	}
}
