package demo

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	incidentMetric = "latency_us"
	incidentLength = 5 * time.Minute
)

var routes, zones = []string{"/cart", "/login", "/pay", "/search"}, []string{"a", "b", "c"}

// incident is a span in which one route in one zone is three times slower than before.
type incident struct {
	labels []window.Label
	start  time.Time
}

// newIncident chooses the route and the zone of an incident that ends shortly before now.
func newIncident(seed uint64, now time.Time) incident {
	route, zone := routes[seed%uint64(len(routes))], zones[seed%uint64(len(zones))]
	labels := []window.Label{{Name: "route", Value: route}, {Name: "zone", Value: zone}}
	return incident{labels, now.Truncate(time.Minute).Add(-incidentLength)}
}

// plant sends the latencies of all routes and zones, during the incident and for as long before it. It uses a client of
// its own, so that the statistics of the demo's client describe only the simulated nodes.
func (in incident) plant(ctx context.Context, addrs []string) error {
	c, err := client.New(addrs, client.Options{Logger: cli.Discard})
	if err != nil {
		return err
	}
	random := rand.New(rand.NewPCG(1, 2)) // the noise is the same for every seed, so a test can try every incident
	for _, zone := range zones {
		for i, route := range routes {
			labels := []window.Label{{Name: "route", Value: route}, {Name: "zone", Value: zone}}
			handle := c.Recorder("web", client.RecorderOptions{}).Metric(incidentMetric + "{" + display.Labels(labels) + "}")
			for at := -incidentLength; at < incidentLength; at += 200 * time.Millisecond {
				latency := float64(20_000+2_000*i) * math.Exp(0.4*random.NormFloat64())
				if at >= 0 && slices.Equal(labels, in.labels) {
					latency *= 3
				}
				handle.AddIntAt(in.start.Add(at), int64(latency))
			}
		}
	}
	return errors.Join(c.Flush(ctx), c.Close(ctx))
}

// find prints the explanation of p99 during the incident. It fails unless the incident is the first cause.
func (in incident) find(ctx context.Context, c *client.Client, s *screen) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	span := window.Between(in.start, in.start.Add(incidentLength))
	q := window.Query{Metric: incidentMetric + "{*}", Span: span, Quantiles: []float64{0.99}}
	e, err := c.Explain(ctx, window.ExplainQuery{Query: q})
	if err != nil {
		return fmt.Errorf("explain the incident: %w", err)
	}
	planted := display.Conditions(window.Cause{Labels: in.labels})
	s.printf("\nplanted an incident in %s: %s became three times slower\nexplain: %s\n", q.Metric, planted, display.Verdict(e))
	for _, cause := range e.Causes {
		s.printf("  %s: %s\n", display.Conditions(cause), display.Change(cause))
	}
	if len(e.Causes) == 0 || display.Conditions(e.Causes[0]) != planted || e.Causes[0].Change != window.Slower {
		return fmt.Errorf("explain did not find that %s became slower", planted)
	}
	return nil
}
