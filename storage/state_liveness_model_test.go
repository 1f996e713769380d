package storage

import (
	"cmp"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The model of liveness keeps every signal of a series, and derives spans by sorting them.

type seriesName struct{ metric, node string }

type signalAt struct {
	at     int64
	signal rows.Signal
}

// modelSpan is the live time of a run of signals.
type modelSpan struct {
	window.Span
	last     signalAt
	reported bool
}

func (m *tierModel) spansOf(s seriesName) (spans []modelSpan) {
	list := m.signals[s]
	slices.SortFunc(list, func(a, b signalAt) int { return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.signal, b.signal)) })
	for i, sig := range list {
		if i == 0 || sig.at > list[i-1].at+160 {
			spans = append(spans, modelSpan{Span: window.Span{From: sig.at}})
		}
		span := &spans[len(spans)-1]
		span.reported = span.reported || sig.signal == rows.SignalReport
		span.To, span.last = sig.at+10, sig
		if sig.signal == rows.SignalReport {
			span.To += 30
		}
	}
	return spans
}

func (m *tierModel) signal(metric, node string, sig signalAt) {
	if m.format < ClusterFormat2 {
		return
	}
	s := seriesName{metric, node}
	var previous signalAt
	for _, span := range m.spansOf(s) {
		if span.From <= sig.at {
			previous = span.last
		}
	}
	if sig.signal == rows.SignalEnd && previous.signal == rows.SignalEnd {
		return
	}
	if m.signals == nil {
		m.signals = make(map[seriesName][]signalAt)
	}
	m.signals[s] = append(m.signals[s], sig)
	if spans := m.spansOf(s); len(spans) > rows.MaxLiveSpans { // fill the shortest old gap
		gaps := make([]int64, rows.MaxLiveSpans/2)
		for i := range gaps {
			gaps[i] = spans[i+1].From - spans[i].last.at
		}
		i := slices.Index(gaps, slices.Min(gaps))
		for at := spans[i].last.at; at < spans[i+1].From; at += 160 {
			m.signals[s] = append(m.signals[s], signalAt{at, rows.SignalValue})
		}
	}
	m.expireSignals()
}

func (m *tierModel) expireSignals() {
	for s := range m.signals {
		for _, span := range m.spansOf(s) {
			if span.To <= m.tiersKept.nodeRows[len(m.tiers)-1] {
				m.signals[s] = slices.DeleteFunc(m.signals[s], func(sig signalAt) bool { return span.Contains(sig.at) })
			}
		}
	}
}

func (m *tierModel) deleteSignals(d Deletion) {
	sel, err := match.ParseStored(d.Metric)
	nodes, nodesErr := window.CompileNodes(d.Nodes)
	if err := errors.Join(err, nodesErr); err != nil {
		panic(err)
	}
	maps.DeleteFunc(m.signals, func(s seriesName, _ []signalAt) bool {
		return d.Span.IsAll() && sel.Match(window.Metric(s.metric)) && nodes.Match(s.node)
	})
}

// isSilent reports whether a node with values in before and none in now is missing.
func (m *tierModel) isSilent(sel window.Selector, node string, before, now window.Span) bool {
	ended, stopped, reporting := false, map[string]bool{}, map[string]bool{}
	for s := range m.signals {
		metric := window.Metric(s.metric)
		if s.node != node || metric.Name() != sel.Name() {
			continue
		}
		service := cmp.Or(metric.Group([]string{"__res_job"})[0].Value, metric.Group([]string{"job"})[0].Value)
		var earlier *modelSpan
		for _, span := range m.spansOf(s) {
			switch {
			case span.Overlaps(now) && sel.Match(metric) && span.reported:
				return false
			case span.Overlaps(now) && !sel.Match(metric):
				reporting[service] = true
			case span.From < now.To && span.To > before.From && sel.Match(metric):
				earlier = &span
			}
		}
		if earlier != nil && earlier.last.signal == rows.SignalEnd {
			ended = true
		} else if earlier != nil {
			stopped[service] = true
		}
	}
	for service := range stopped {
		if reporting[service] {
			return false
		}
	}
	return len(stopped) > 0 || !ended
}

// report sends liveness reports for series that have had values, near one of these values or near
// the clock. From ClusterFormat6 on it also reports other series.
func (m *tierMachine) report() {
	if len(m.facts) == 0 {
		return
	}
	var list []SeriesReport
	for range rapid.IntRange(1, 6).Draw(m.t, "reports") {
		f := m.facts[rapid.IntRange(0, len(m.facts)-1).Draw(m.t, "fact")]
		if m.format >= ClusterFormat6 && rapid.Bool().Draw(m.t, "without values") {
			f.metric, f.node = m.genMetric.Draw(m.t, "metric"), rapid.SampledFrom([]string{f.node, "a", "idle", "node-idle"}).Draw(m.t, "node")
		}
		near := rapid.SampledFrom([]int64{f.start, f.start, m.clockMs / 1000}).Draw(m.t, "near")
		list = append(list, SeriesReport{
			Metric: strings.TrimPrefix(f.metric, rows.ShadowMark), Node: f.node,
			At: window.TenSeconds.Floor(near + rapid.Int64Range(-200, 400).Draw(m.t, "after")), Ended: rapid.Bool().Draw(m.t, "ended"),
		})
	}
	metrics, nodes := make(map[string]bool), make(map[string]bool)
	for _, r := range list {
		metrics[r.Metric] = m.hasMetric(r.Metric)
		nodes[r.Node] = m.hasNode(r.Node)
	}
	m.append(&Entry{Kind: KindMarked, Marked: []Marked{{Reports: list}}}, 1000)
	for _, r := range list {
		sig := signalAt{r.At, rows.SignalReport}
		if r.Ended {
			sig.signal = rows.SignalEnd
		}
		if m.format >= ClusterFormat6 && !r.Ended {
			metrics[r.Metric], nodes[r.Node] = true, true
		}
		if metrics[r.Metric] && nodes[r.Node] {
			m.signal(r.Metric, r.Node, sig)
		}
	}
}

// liveSeries returns the live time of each series, without expired and quarantined time.
func (m *tierMachine) liveSeries() map[seriesName][]window.Span {
	series := make(map[seriesName][]window.Span)
	for s := range m.signals {
		for _, span := range m.spansOf(s) {
			span.From = max(span.From, m.kept.nodeRows[len(m.tiers)-1])
			series[s] = append(series[s], unquarantined(m.db, s, span.Span)...)
		}
	}
	return series
}

// unquarantined returns the parts of a span in which Apply would not quarantine a value of a
// series.
func unquarantined(db *DB, s seriesName, span window.Span) (parts []window.Span) {
	list, _ := db.Rulings()
	cuts := []int64{span.From, span.To}
	for _, r := range list {
		cuts = append(cuts, r.Span.From, r.Span.To)
	}
	slices.Sort(cuts)
	w := quarantineRuleList(list).compile(ClusterFormat2).rulesFor(s.metric)
	for i, at := range cuts[:len(cuts)-1] {
		if span.Contains(at) && at < cuts[i+1] && !w.isQuarantined(s.node, at) {
			parts = append(parts, window.Span{From: at, To: cuts[i+1]})
		}
	}
	return parts
}

func (m *tierMachine) checkLiveness() {
	if m.format < ClusterFormat2 {
		return
	}
	random, series := rand.New(rand.NewPCG(m.index, 1)), m.liveSeries()
	fctx, f, _ := randomFilter(random, listSelectors, m.times())
	if err := errors.Join(compareLiveGroups(ctx, m.db, random, series, Filter{}), compareLiveGroups(fctx, m.db, random, series, f)); err != nil {
		m.t.Fatal(err)
	}
}
