package api

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/window"
)

// ExplainFromProto converts an explain request to a query, and performs all validation that needs no
// cluster state. Errors are *window.InputErrors.
func ExplainFromProto(r *dmtv1.ExplainRequest, now time.Time) (window.ExplainQuery, error) {
	current := &dmtv1.QueryRequest{
		Metric: r.GetMetric(), Last: r.GetLast(), From: r.GetFrom(), To: r.GetTo(), Nodes: r.GetNodes(), Exclude: r.GetExclude(),
		NodeSyntax: r.NodeSyntax, Vote: r.GetVote(), MaxShare: r.GetMaxShare(), Read: r.GetRead(), MaxStaleness: r.GetMaxStaleness(),
		Period: r.GetPeriod(), Tz: r.GetTz(), Only: r.Only, DateOffsets: r.GetDateOffsets(),
	}
	if r.Quantile != nil {
		current.Quantiles = []float64{r.GetQuantile()}
	}
	q := window.ExplainQuery{BaseMetric: window.Metric(SelectorOf(r, r.GetBaseMetric())), BaseNodes: r.GetBaseNodes()}
	var errs [4]error
	if q.Query, errs[0] = QueryFromProto(current, now); errs[0] != nil {
		if in, ok := errors.AsType[*window.InputError](errs[0]); ok && in.Field == "quantiles[0]" {
			return q, window.InField(in, "quantile")
		}
	}
	q.BaseOffset, errs[1] = parsePositiveDuration("base_offset", r.GetBaseOffset())
	if r.GetBaseFrom() != "" || r.GetBaseTo() != "" {
		zone, _ := LoadZone(r.GetTz()) // errs[0] has the error
		q.BaseSpan, errs[2] = ParseSpan("", r.GetBaseFrom(), r.GetBaseTo(), now, zone)
	}
	_, errs[3] = q.Check(now, 1)
	return q, cmp.Or(errs[0], errs[1], prefixField("base_", errs[2]), errs[3])
}

// ExplainToProto converts a query that passes Check to its request. now resolves the spans that the
// request cannot leave to the member.
func ExplainToProto(e window.ExplainQuery, now time.Time) *dmtv1.ExplainRequest {
	if e.Offset != 0 || e.Period != "" {
		e, _ = e.Check(now, 1)
	}
	q := QueryToProto(e.Query)
	r := &dmtv1.ExplainRequest{
		Metric: q.GetMetric(), Last: q.GetLast(), From: q.GetFrom(), To: q.GetTo(), Nodes: q.GetNodes(), Exclude: q.GetExclude(),
		NodeSyntax: q.NodeSyntax, Vote: q.GetVote(), MaxShare: q.GetMaxShare(), Read: q.GetRead(), MaxStaleness: q.GetMaxStaleness(),
		BaseMetric: match.ToStored(e.BaseMetric), Only: q.Only, DateOffsets: q.GetDateOffsets(),
	}
	r.BaseNodes, _ = NodesToProto(e.NodeSyntax, e.BaseNodes)
	if len(e.Quantiles) > 0 {
		r.Quantile = &e.Quantiles[0]
	}
	if e.BaseOffset != 0 {
		r.BaseOffset = window.FormatDuration(e.BaseOffset)
	}
	if span, err := e.BaseSpan.At(now); err == nil && e.BaseSpan != (window.Span{}) {
		r.BaseFrom, r.BaseTo = window.FormatTime(span.From), window.FormatTime(min(span.To, window.MaxTime-1))
	}
	return r
}

// ExplanationToProto converts an explanation to its response.
func ExplanationToProto(e window.Explanation) *dmtv1.ExplainResponse {
	comparison := func(c window.Comparison) *dmtv1.Comparison {
		return comparisonToProto(e.Q, c)
	}
	return &dmtv1.ExplainResponse{
		Verdict: string(e.Verdict), Doubt: textOrNil(string(e.Doubt)), Q: e.Q,
		Base: comparedWindowToProto(e.Base), Current: comparedWindowToProto(e.Current),
		All: comparison(e.All), Remainder: comparison(e.Remainder), RemainderVerdict: string(e.RemainderVerdict),
		Series: uint32(e.Series), Candidates: uint32(e.Candidates), Narrowed: e.Narrowed,
		Warnings: StringsToProto(e.Warnings), MissingClusters: StringsToProto(e.MissingClusters),
		Causes: lists.Map(e.Causes, func(c window.Cause) *dmtv1.Cause {
			return causeToProto(e.Q, c)
		}),
		Movers: lists.Map(e.Movers, func(m window.Mover) *dmtv1.Mover {
			return moverToProto(e.Q, m)
		}),
		OtherQuantiles: lists.Map(e.OtherQuantiles, func(c window.QuantileChange) *dmtv1.QuantileChange {
			return &dmtv1.QuantileChange{Q: c.Q, All: comparisonToProto(c.Q, c.All)}
		}),
		Unit: textOrNil(e.Unit), AllUnits: StringsToProto(e.AllUnits),
		Replacement: replacementToProto(e.Q, e.Replacement),
	}
}

// replacementToProto converts a replacement whose figures describe the quantile q. It keeps nil.
func replacementToProto(q float64, r *window.Replacement) *dmtv1.Replacement {
	if r == nil {
		return nil
	}
	return &dmtv1.Replacement{
		Label:     r.Label,
		OldValue:  r.OldValue,
		NewValue:  r.NewValue,
		OldMetric: string(r.OldMetric),
		NewMetric: string(r.NewMetric),
		Old:       comparisonToProto(q, r.Old),
		New:       comparisonToProto(q, r.New),
	}
}

// causeToProto converts a cause whose figures describe the quantile q.
func causeToProto(q float64, c window.Cause) *dmtv1.Cause {
	return &dmtv1.Cause{
		Labels:     labelsToMap(c.Labels),
		Node:       textOrNil(c.Node),
		Aliases:    labelsToMap(c.Aliases),
		Metric:     string(c.Metric),
		BaseMetric: string(c.BaseMetric),
		Change:     string(c.Change),
		Selected:   comparisonToProto(q, c.Selected),
		Others:     comparisonToProto(q, c.Others),
	}
}

// moverToProto converts a mover whose figures describe the quantile q.
func moverToProto(q float64, m window.Mover) *dmtv1.Mover {
	message := &dmtv1.Mover{
		Labels:     labelsToMap(m.Labels),
		Node:       textOrNil(m.Node),
		Aliases:    labelsToMap(m.Aliases),
		Metric:     string(m.Metric),
		BaseMetric: string(m.BaseMetric),
		Change:     string(m.Change),
		Selected:   comparisonToProto(q, m.Selected),
	}
	if m.Factor != 0 {
		message.Factor = &m.Factor
	}
	if m.IsNew {
		message.IsNew = new(true)
	}
	return message
}

func comparisonToProto(q float64, c window.Comparison) *dmtv1.Comparison {
	portion := func(p window.Portion) *dmtv1.Portion {
		m := &dmtv1.Portion{Count: p.Count, Share: p.Share}
		if p.Count > 0 {
			m.Quantile = estimateToProto(window.QuantileEstimate{Q: q, Estimate: p.Quantile})
		}
		return m
	}
	return &dmtv1.Comparison{Base: portion(c.Base), Current: portion(c.Current)}
}

// textOrNil returns nil for an empty text, so that the field is absent in JSON.
func textOrNil(text string) *string {
	if text == "" {
		return nil
	}
	return &text
}

func comparedWindowToProto(w window.ComparedWindow) *dmtv1.ComparedWindow {
	m := &dmtv1.ComparedWindow{Metric: string(w.Metric), Unmatched: NodeMatchesToProto(w.Unmatched)}
	m.ExpiredBefore = TimeOrNil(w.ExpiredBefore)
	m.From, m.To = SpanToProto(w.Span)
	m.AskedFrom, m.AskedTo = SpanToProto(w.Asked)
	return m
}

func labelsToMap(labels []window.Label) map[string]string {
	values := make(map[string]string, len(labels))
	for _, l := range labels {
		values[l.Name] = l.Value
	}
	return values
}

func labelsFromMap(values map[string]string) (labels []window.Label) {
	for _, name := range slices.Sorted(maps.Keys(values)) {
		labels = append(labels, window.Label{Name: name, Value: values[name]})
	}
	return labels
}

// ExplanationFromProto is the inverse of ExplanationToProto. Errors are *window.InputErrors.
func ExplanationFromProto(r *dmtv1.ExplainResponse) (window.Explanation, error) {
	e := window.Explanation{
		Verdict: window.Verdict(r.GetVerdict()), Doubt: window.Doubt(r.GetDoubt()), RemainderVerdict: window.Verdict(r.GetRemainderVerdict()),
		Q: r.GetQ(), Series: int(r.GetSeries()), Candidates: int(r.GetCandidates()), Narrowed: r.GetNarrowed(),
		Warnings:        StringsFromProto(r.GetWarnings()),
		MissingClusters: StringsFromProto(r.GetMissingClusters()),
		Unit:            r.GetUnit(),
		AllUnits:        StringsFromProto(r.GetAllUnits()),
	}
	var errs [8]error
	e.Base, errs[0] = comparedWindowFromProto("base.", r.GetBase())
	e.Current, errs[1] = comparedWindowFromProto("current.", r.GetCurrent())
	e.All, errs[2] = comparisonFromProto("all.", r.GetAll())
	e.Remainder, errs[3] = comparisonFromProto("remainder.", r.GetRemainder())
	e.Causes, errs[4] = listFromProto("causes", r.GetCauses(), causeFromProto)
	e.Movers, errs[5] = listFromProto("movers", r.GetMovers(), moverFromProto)
	e.OtherQuantiles, errs[6] = listFromProto("other_quantiles", r.GetOtherQuantiles(), quantileChangeFromProto)
	e.Replacement, errs[7] = replacementFromProto(r.GetReplacement())
	return e, cmp.Or(errs[:]...)
}

// replacementFromProto is the inverse of replacementToProto. Errors are *window.InputErrors.
func replacementFromProto(m *dmtv1.Replacement) (r *window.Replacement, _ error) {
	if m == nil {
		return r, nil
	}
	r = &window.Replacement{
		Label:     m.GetLabel(),
		OldValue:  m.GetOldValue(),
		NewValue:  m.GetNewValue(),
		OldMetric: window.Metric(m.GetOldMetric()),
		NewMetric: window.Metric(m.GetNewMetric()),
	}

	var oldErr, newErr error
	r.Old, oldErr = comparisonFromProto("replacement.old.", m.GetOld())
	r.New, newErr = comparisonFromProto("replacement.new.", m.GetNew())
	return r, cmp.Or(oldErr, newErr)
}

func comparedWindowFromProto(prefix string, m *dmtv1.ComparedWindow) (window.ComparedWindow, error) {
	span, err := SpanFromProto(m.GetFrom(), m.GetTo())
	asked, askedErr := SpanFromProto(m.GetAskedFrom(), m.GetAskedTo())
	return window.ComparedWindow{
		Metric: window.Metric(m.GetMetric()), Asked: asked, Span: span, Unmatched: NodeMatchesFromProto(m.GetUnmatched()),
		ExpiredBefore: m.GetExpiredBefore().GetSeconds(),
	}, prefixField(prefix, cmp.Or(err, prefixField("asked_", askedErr)))
}

func causeFromProto(m *dmtv1.Cause) (window.Cause, error) {
	selected, err := comparisonFromProto("selected.", m.GetSelected())
	others, othersErr := comparisonFromProto("others.", m.GetOthers())
	return window.Cause{
		Labels: labelsFromMap(m.GetLabels()), Node: m.GetNode(), Aliases: labelsFromMap(m.GetAliases()), Change: window.Change(m.GetChange()),
		Metric: window.Metric(m.GetMetric()), BaseMetric: window.Metric(m.GetBaseMetric()), Selected: selected, Others: others,
	}, cmp.Or(err, othersErr)
}

// moverFromProto is the inverse of moverToProto. Errors are *window.InputErrors.
func moverFromProto(m *dmtv1.Mover) (window.Mover, error) {
	selected, err := comparisonFromProto("selected.", m.GetSelected())
	return window.Mover{
		Labels:     labelsFromMap(m.GetLabels()),
		Node:       m.GetNode(),
		Aliases:    labelsFromMap(m.GetAliases()),
		Metric:     window.Metric(m.GetMetric()),
		BaseMetric: window.Metric(m.GetBaseMetric()),
		Change:     window.Change(m.GetChange()),
		Factor:     m.GetFactor(),
		IsNew:      m.GetIsNew(),
		Selected:   selected,
	}, err
}

func quantileChangeFromProto(m *dmtv1.QuantileChange) (window.QuantileChange, error) {
	all, err := comparisonFromProto("all.", m.GetAll())
	return window.QuantileChange{Q: m.GetQ(), All: all}, err
}

func comparisonFromProto(prefix string, m *dmtv1.Comparison) (window.Comparison, error) {
	base, err := optionalEstimateFromProto("base.quantile.", m.GetBase().GetQuantile())
	current, currentErr := optionalEstimateFromProto("current.quantile.", m.GetCurrent().GetQuantile())
	return window.Comparison{
		Base:    window.Portion{Count: m.GetBase().GetCount(), Share: m.GetBase().GetShare(), Quantile: base},
		Current: window.Portion{Count: m.GetCurrent().GetCount(), Share: m.GetCurrent().GetShare(), Quantile: current},
	}, prefixField(prefix, cmp.Or(err, currentErr))
}
