// Package queryhint has the query that a member suggests for one that selects nothing, and its form in the API.
// Package hint of the server finds it.
package queryhint

import (
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/window"
)

// Hint is a query to try instead of the user's.
type Hint struct {
	Given   string // the user's selector, in canonical form if it is valid
	Reason  Reason
	Message string // the reason, for people
	Query   translate.Query
}

// String returns the hint as a part of an error or a warning.
func (h Hint) String() string { return h.Message + "; query " + h.Query.String() }

// Reason tells why the user's query fails. It is a part of the API.
type Reason string

// The reasons of hints.
const (
	NodeLabel       Reason = "node_label"       // it treats the node as a label
	HistogramSeries Reason = "histogram_series" // it names x_bucket, x_count or x_sum
	QuantileLabel   Reason = "quantile_label"   // it treats the quantile as a label
	PrometheusName  Reason = "prometheus_name"  // its name has the suffix of a unit
	UnmetConditions Reason = "unmet_conditions" // no metric meets some of its conditions
	PromQL          Reason = "promql"           // it is an expression
)

// Proto returns the hint for the API, which has no fields for Query.Suffix and Query.Top.
func (h Hint) Proto() *dmtv1.Hint {
	q := h.Query
	m := &dmtv1.Hint{
		Given:     h.Given,
		Reason:    string(h.Reason),
		Message:   h.Message,
		Metric:    match.ToStored(window.Metric(q.Selector())), // with the *, every release reads it alike
		Quantiles: q.Quantiles,
		GroupBy:   q.GroupBy,
		Nodes:     q.Nodes,
		Exclude:   q.Exclude,
	}

	if q.Stat != "" {
		m.Stat = new(q.Stat)
	}
	if q.AtMost != "" {
		m.AtMost = new(q.AtMost)
	}
	if q.ByNode {
		m.By = new("node")
	}
	if q.Last > 0 {
		m.Last = new(window.FormatDuration(q.Last))
	}
	if q.Offset > 0 {
		m.Offset = new(window.FormatDuration(q.Offset))
	}

	for _, c := range q.Omitted {
		m.Omitted = append(m.Omitted, &dmtv1.HintCondition{Label: c.Label(), Op: c.Operator().String(), Value: c.Value()})
	}
	if q.Approximate {
		m.Approximate = new(true)
	}
	return m
}

// FromProto is the inverse of Hint.Proto. It returns false if m is nil or invalid.
func FromProto(m *dmtv1.Hint) (Hint, bool) {
	sel, selectorErr := window.ParseSelector(m.GetMetric())
	last, lastErr := parseOptionalDuration(m.GetLast())
	offset, offsetErr := parseOptionalDuration(m.GetOffset())
	if selectorErr != nil || lastErr != nil || offsetErr != nil {
		return Hint{}, false
	}

	q := translate.FromSelector(sel)
	q.Quantiles = m.GetQuantiles()
	q.Stat = m.GetStat()
	q.AtMost = m.GetAtMost()
	q.GroupBy = m.GetGroupBy()
	q.ByNode = m.GetBy() != ""
	q.Nodes, q.Exclude = m.GetNodes(), m.GetExclude()
	q.Last, q.Offset = last, offset

	for _, c := range m.GetOmitted() {
		op, ok := window.ParseOperator(c.GetOp())
		if !ok {
			return Hint{}, false
		}
		q.Omitted = append(q.Omitted, window.NewCondition(c.GetLabel(), op, c.GetValue()))
	}
	q.Approximate = m.GetApproximate()

	return Hint{Given: m.GetGiven(), Reason: Reason(m.GetReason()), Message: m.GetMessage(), Query: q}, true
}

func parseOptionalDuration(text string) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	return window.ParseDuration(text)
}
