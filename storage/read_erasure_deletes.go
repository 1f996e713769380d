package storage

import (
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// deleteIndex finds the recorded deletes that select a metric, without trying each. Its keys are their name, and then
// the longest value that they require of a label, or "". Either may be a token.
type deleteIndex map[string]map[string][]*deletesOfSelector

// deletesOfSelector holds the recorded deletes that have one selector.
type deletesOfSelector struct {
	// revealed has only the selector, with the hidden texts that have occurred so far. selector is its parsed form.
	revealed       Deletion
	selector       window.Selector
	hasHashes      bool
	namesLabels    bool
	deletes        []recordedDelete
	endForAllNodes int64 // the latest end of those without a list of nodes
}

type recordedDelete struct {
	Deletion
	nodes window.NodeMatcher
}

func newDeleteIndex(history deleteHistory) deleteIndex {
	x := make(deleteIndex)
	bySelector := make(map[string]*deletesOfSelector)
	for _, d := range history {
		key := string(d.MetricWords.Append([]byte(d.Metric)))
		group := bySelector[key]
		if group == nil {
			sel := parseSelector(window.Metric(d.Metric))
			group = &deletesOfSelector{
				revealed: Deletion{Metric: d.Metric, MetricWords: d.MetricWords},
				selector: sel, namesLabels: namesLabels(sel), endForAllNodes: math.MinInt64,
			}
			group.hasHashes = group.revealed.HasHashes()
			bySelector[key] = group
			x.add(group)
		}

		nodes, _ := window.CompileNodes(d.Nodes) // Check has validated the patterns
		group.deletes = append(group.deletes, recordedDelete{d, nodes})
		if nodes.All() {
			group.endForAllNodes = max(group.endForAllNodes, d.Span.To)
		}
	}
	return x
}

func (x deleteIndex) add(d *deletesOfSelector) {
	values := []string{""}
	for _, c := range d.selector.Open().Conditions() {
		if value, ok := c.Equals(); ok {
			values = append(values, value)
		}
	}
	longest := slices.MaxFunc(values, func(a, b string) int { return len(a) - len(b) })

	name := d.selector.Name()
	if x[name] == nil {
		x[name] = make(map[string][]*deletesOfSelector)
	}
	x[name][longest] = append(x[name][longest], d)
}

// find returns the deletes that select a metric. It may repeat some.
func (x deleteIndex) find(m window.Metric) (found []*deletesOfSelector) {
	for _, name := range []string{m.Name(), erasure.Token(m.Name())} {
		byValue := x[name]
		if byValue == nil {
			continue
		}

		found = append(found, byValue[""]...)
		for _, l := range m.Labels() {
			found = append(found, byValue[l.Value]...)
			found = append(found, byValue[erasure.Token(l.Value)]...)
		}
	}

	texts := make(erasure.Dictionary)
	if slices.ContainsFunc(found, func(d *deletesOfSelector) bool { return d.hasHashes }) {
		texts.AddMetric(m)
	}
	return slices.DeleteFunc(found, func(d *deletesOfSelector) bool {
		d.reveal(texts)
		return !d.selector.Match(m)
	})
}

func (d *deletesOfSelector) reveal(texts erasure.Dictionary) {
	if !d.hasHashes {
		return
	}
	if revealed := d.revealed.Reveal(texts); revealed.Metric != d.revealed.Metric {
		d.revealed = revealed
		d.selector = parseSelector(window.Metric(revealed.Metric))
		d.hasHashes = revealed.HasHashes()
	}
}

// coversSeries reports whether one of the deletes was meant for a series without values, which has the given live spans.
// Such spans remain after the delete of a window, and a sender that is still running adds new ones at once. But a
// series that began later was never deleted.
func (d *deletesOfSelector) coversSeries(node string, spans []rows.LiveSpan) bool {
	first, last := spans[0], spans[len(spans)-1]
	isOnlyEndMarker := first.First == last.Last && last.Signal == rows.SignalEnd && !last.Reported
	token := erasure.Token(node)

	return slices.ContainsFunc(d.deletes, func(r recordedDelete) bool {
		wasLive := first.First <= r.Span.To+maxLiveGapSeconds && last.Last >= r.Span.From
		return (wasLive || isOnlyEndMarker) && (r.nodes.Match(node) || slices.Contains(r.Nodes, token))
	})
}
