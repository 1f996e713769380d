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
	calmLength     = 15 * time.Minute // before the incident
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

// plant sends the latencies of all routes and zones, during the incident and before it. It uses a client of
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
			for at := -calmLength; at < incidentLength; at += 400 * time.Millisecond {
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

// find searches the hour up to the end of the incident, as someone on call would: it lists the changes, and explains the
// first. It fails unless that gives the time and the labels of the incident.
func (in incident) find(ctx context.Context, c *client.Client, s *screen) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()

	planted := display.Conditions(window.Cause{Labels: in.labels})
	s.printf("\nplanted an incident in %s: %s became three times slower at %s\n", incidentMetric, planted, in.start.Format("15:04"))

	end := in.start.Add(incidentLength)
	changes, err := c.Changes(ctx, window.ChangesQuery{Span: window.Between(end.Add(-time.Hour), end)})
	if err != nil {
		return fmt.Errorf("search for changes: %w", err)
	}
	if len(changes.Changes) == 0 {
		return errors.New("changes did not find the incident")
	}

	first := changes.Changes[0]
	since := time.Unix(first.Since(), 0)
	s.printf("changes: %s: %s since %s\n", first.Name, display.MetricChange(first, true), since.Format("15:04"))
	if !since.Equal(in.start) {
		return errors.New("changes did not find the time of the incident")
	}

	e, err := c.Explain(ctx, first.ExplainQuery())
	if err != nil {
		return fmt.Errorf("explain the incident: %w", err)
	}
	s.printf("explain: %s\n", display.Verdict(e))
	for _, cause := range e.Causes {
		s.printf("  %s: %s\n", display.Conditions(cause), display.Change(cause))
	}

	if len(e.Causes) == 0 || display.Conditions(e.Causes[0]) != planted || e.Causes[0].Change != window.Slower {
		return fmt.Errorf("explain did not find that %s became slower", planted)
	}
	return nil
}
