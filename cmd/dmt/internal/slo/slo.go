// Package slo qualifies the verdict on an objective. It finds the failed requests, the time without values, and
// the bin that leaves a verdict undecided.
//
// It uses only ordinary queries, so it works with gateways too. Each function starts from a query and its answer,
// and reads the same window again in another way.
package slo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/window"
)

// Cluster runs queries. clienthook.Client implements it.
type Cluster interface {
	Query(context.Context, window.Query, clienthook.QueryOptions) (window.Answer, error)
}

// Without returns a gateway c without the clusters that an answer has missed, so that further answers describe the
// same values. A query fails with client.ErrUnavailable if it misses another.
func Without(c Cluster, missing []string) Cluster {
	return withoutClusters{c, missing}
}

type withoutClusters struct {
	gateway Cluster
	missing []string
}

func (c withoutClusters) Query(ctx context.Context, q window.Query, o clienthook.QueryOptions) (window.Answer, error) {
	// The gateway would wait for a silent cluster in every query.
	o.MissingClusters = c.missing

	answer, err := c.gateway.Query(ctx, q, o)
	for _, name := range answer.MissingClusters {
		if !slices.Contains(c.missing, name) {
			return window.Answer{}, fmt.Errorf("%w: cluster %s has stopped answering during the report", client.ErrUnavailable, name)
		}
	}
	return answer, err
}

// query returns an answer without results, instead of an error, if nothing is selected.
func query(ctx context.Context, c Cluster, q window.Query) (window.Answer, error) {
	return allowNoData(c.Query(ctx, q, clienthook.QueryOptions{}))
}

func allowNoData(answer window.Answer, err error) (window.Answer, error) {
	if errors.Is(err, client.ErrNoData) || errors.Is(err, client.ErrUnknownMetric) {
		return answer, nil
	}
	return answer, err
}

// queryPresence is query for a caller that only needs the groups and steps with values. A result with a Count
// of 0 is a run of such steps, and results may overlap.
func queryPresence(ctx context.Context, c Cluster, q window.Query) (window.Answer, error) {
	return allowNoData(c.Query(ctx, q, clienthook.QueryOptions{PresenceOnly: true}))
}

// over returns q for an absolute span, without steps and counts. The span does not move with the clock.
func over(q window.Query, span window.Span) window.Query {
	q.Span = span
	q.Period = ""
	q.Align = window.Outward

	q.Step, q.CalendarStep = 0, 0
	q.Counts = nil
	return q
}

// narrow adds conditions to a selector. It returns false if the selector names a single metric, since a
// condition would let it match further labels, or if the result exceeds the limits of a selector.
func narrow(selector window.Metric, conditions ...window.Condition) (window.Metric, bool) {
	sel, err := window.ParseSelector(string(selector))
	if _, isSingle := sel.Metric(); err != nil || isSingle {
		return selector, false
	}

	sel, err = window.NewSelector(sel.Name(), append(sel.Conditions(), conditions...)...)
	if err != nil {
		return selector, false
	}
	return window.Metric(sel.String()), true
}

// SeriesKey identifies a group and a node. No label value contains NUL.
func SeriesKey(labels []window.Label, node string) string {
	var key strings.Builder
	for _, l := range labels {
		key.WriteString(l.Value)
		key.WriteByte(0)
	}
	key.WriteString(node)
	return key.String()
}
