package storage

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// removalPlanner computes the effect of a delete, quarantine or release on a metric's counters and
// time resolution.
type removalPlanner struct {
	*rowTx
	removal          *removal
	metric           *metric
	metricRecord     *rows.MetricRow // catalogue record of the metric
	selectedNodes    *nodeSelection
	decrementsByNode map[uint32]*counterDecrement

	removed       Removed  // without Nodes
	affectedNodes []uint32 // those that lose values, ascending

	// destinationMetric is the metric that receives the rows of a quarantine or release. It is nil
	// for a delete.
	destinationMetric *metric
	destinationRecord *rows.MetricRow
}

// counterDecrement is the amount that a delete subtracts from the counters of a series.
type counterDecrement struct{ valueCount, bucketCount uint64 }

func (rm *remover) newRemovalPlanner(r *removal, nodes *nodeSelection) (*removalPlanner, error) {
	t := &removalPlanner{
		rowTx: rm.rowTx, removal: r, metric: rm.catalogue.metricByNumber(r.metric),
		selectedNodes: nodes, decrementsByNode: make(map[uint32]*counterDecrement),
	}
	var err error
	if t.metricRecord, err = rm.metricRow(t.metric); err != nil || !r.isQuarantineOrRelease {
		return t, err
	}
	t.destinationMetric = rm.catalogue.metricByNumber(r.destinationMetric)
	// loading the destination's catalogue record also makes the flush store it if it is new
	t.destinationRecord, err = rm.metricRow(t.destinationMetric)
	return t, err
}

// planWholeMetric resets all counters of the metric.
func (p *removalPlanner) planWholeMetric() error {
	removed := &p.removed
	removed.Values = p.metricRecord.Count
	for tier := range p.tiers {
		err := p.eachAffectedRow(tier, spanWhereTierIsFinest(p.removal.cutoffs.nodeRows, tier), func(_ int64, _ []uint32, removedNodes []uint32) error {
			removed.Rows += uint64(len(removedNodes))
			return nil
		})
		if err != nil {
			return err
		}
	}
	p.markAllNodesAffected()
	p.metricRecord.Counters, p.metricRecord.Nodes, p.metricRecord.LowResolutionSpans = rows.Counters{}, 0, nil
	p.writer.Series(p.newState.nodeCount).Drop(p.removal.metric)
	return p.writer.Err
}

// markAllNodesAffected adds every node of the metric to the result. It ignores a corrupt series
// record, so that deleting the metric can repair the file.
func (p *removalPlanner) markAllNodesAffected() {
	for s, err := range p.writer.Series(p.newState.nodeCount).Of(p.removal.metric) {
		if err == nil {
			p.affectedNodes = append(p.affectedNodes, s.Node)
		}
	}
}

// planPartialRemoval subtracts the rows of the selected nodes and span from the counters.
func (p *removalPlanner) planPartialRemoval() error {
	// Count the buckets first, because countRemovedValues may mark base rows as unusable.
	buckets, err := p.countRemovedBuckets()
	if err != nil {
		return err
	}
	for tier := range p.tiers {
		if err := p.countRemovedValues(tier); err != nil {
			return err
		}
	}
	return p.decrementCounters(buckets)
}

// spanWhereTierIsFinest returns the span in which a tier is the finest one retained.
func spanWhereTierIsFinest(cutoffs []int64, tier int) window.Span {
	span := window.Span{From: cutoffs[tier], To: window.MaxTime}
	if tier > 0 {
		span.To = cutoffs[tier-1]
	}
	return span
}

// eachAffectedRow calls fn for each fleet row of a tier that the removal changes within the given
// span. fn receives all nodes of the row, and the nodes to be removed.
func (p *removalPlanner) eachAffectedRow(tier int, span window.Span, fn func(start int64, nodes, removedNodes []uint32) error) error {
	span.From, span.To = max(span.From, p.removal.span.From), min(span.To, p.removal.span.To)
	var removedNodes []uint32
	return p.eachFleetRow(p.metric, tier, span, func(row rows.FleetRowAt, nodes []uint32) error {
		removedNodes = removedNodes[:0]
		for _, n := range nodes {
			if p.selectedNodes.has(n) {
				removedNodes = append(removedNodes, n)
			}
		}

		if len(removedNodes) == 0 {
			return nil
		}
		return fn(row.Start, nodes, removedNodes)
	})
}

// countRemovedValues counts the values to be removed, from the node rows of one tier. It covers the
// time in which no finer node rows are left. Finer fleet rows may still exist in that time, but a
// node cannot be taken out of them. They are therefore recorded as unusable.
func (p *removalPlanner) countRemovedValues(tier int) error {
	w, removed := p.tiers[tier].Width, &p.removed
	var hull window.Span
	err := p.eachAffectedRow(tier, spanWhereTierIsFinest(p.removal.cutoffs.nodeRows, tier), func(start int64, _, removedNodes []uint32) error {
		if hull.From == hull.To {
			hull.From = start
		}
		hull.To = start + int64(w)
		for _, n := range removedNodes {
			value, err := p.nodeRow(tier, p.metric, n, start)
			if err != nil {
				return err
			}
			count, err := sketch.CompactCount(value)
			if err != nil {
				return p.rowError(tier, p.metric, n, start, err)
			}
			p.decrementOf(n).valueCount += count
			removed.Rows++
		}
		return nil
	})
	if err != nil || tier == 0 || hull.From == hull.To || hull.To <= p.removal.cutoffs.fleetRows[tier-1] {
		return err
	}
	if !p.selectedNodes.matcher.All() {
		p.addLowResolutionSpan(p.metric, p.metricRecord, rows.LowResolutionSpan{Span: hull, Tier: tier})
	}
	// The moved rows have no finer tier, so the destination metric loses time resolution too.
	if p.destinationMetric != nil {
		p.addLowResolutionSpan(p.destinationMetric, p.destinationRecord, rows.LowResolutionSpan{Span: hull, Tier: tier})
	}
	return nil
}

func (p *removalPlanner) decrementOf(node uint32) *counterDecrement {
	l := p.decrementsByNode[node]
	if l == nil {
		l = new(counterDecrement)
		p.decrementsByNode[node] = l
	}
	return l
}

// addLowResolutionSpan records that a metric loses its finer fleet rows in a span. It also reports
// the loss in the result, unless the metric holds quarantined values.
func (p *removalPlanner) addLowResolutionSpan(m *metric, row *rows.MetricRow, h rows.LowResolutionSpan) {
	before := finestTierFinder{tiers: p.tiers, cutoffs: p.removal.cutoffs.fleetRows, lowResolutionSpans: row.LowResolutionSpans}
	for _, c := range before.tierSpans() {
		span := window.Span{From: max(c.span.From, h.Span.From), To: min(c.span.To, h.Span.To)}
		if m.holdsQuarantinedValues || c.tier >= h.Tier || span.From >= span.To {
			continue
		}
		lost := &p.removed.Lost
		if n := len(*lost); n > 0 && (*lost)[n-1].Span.To == span.From && (*lost)[n-1].Width == p.tiers[h.Tier].Width {
			(*lost)[n-1].Span.To = span.To
			continue
		}
		*lost = append(*lost, LostResolution{span, p.tiers[h.Tier].Width})
	}
	row.LowResolutionSpans = addLowResolutionSpan(unexpiredLowResolutionSpans(row.LowResolutionSpans, p.removal.cutoffs.fleetRows), h)
	// Flag the metric before the commit, so that every snapshot with the reduced resolution also
	// sees the flag.
	p.catalogue.markLowResolution(m)
}

// countRemovedBuckets counts the base buckets that the removal empties. It records the count for
// each series, and returns the count for the whole metric. It misses buckets whose fleet row has
// expired from the base tier.
func (p *removalPlanner) countRemovedBuckets() (whole uint64, err error) {
	for _, c := range (&finestTierFinder{tiers: p.tiers, cutoffs: p.removal.cutoffs.fleetRows, lowResolutionSpans: p.metricRecord.LowResolutionSpans}).splitByFinestTier(window.Span{From: p.removal.cutoffs.fleetRows[0], To: window.MaxTime}) {
		if c.finestTier > 0 {
			continue
		}
		err := p.eachAffectedRow(0, c.span, func(_ int64, nodes, removedNodes []uint32) error {
			for _, n := range removedNodes {
				p.decrementOf(n).bucketCount++
			}
			if len(removedNodes) == len(nodes) {
				whole++
			}
			return nil
		})
		if err != nil {
			return 0, err
		}
	}
	return whole, nil
}

// decrementCounters applies the decrements to the counters of the series and of the metric.
func (p *removalPlanner) decrementCounters(buckets uint64) error {
	removed := &p.removed
	nodes := slices.Sorted(maps.Keys(p.decrementsByNode))
	left := make(map[uint32]*rows.Counters)
	for _, n := range nodes {
		l := p.decrementsByNode[n]
		c, err := p.seriesCounters(n)
		if err == nil && c.Count < l.valueCount {
			err = fmt.Errorf("series has %d values, but %d are to be deleted", c.Count, l.valueCount)
		}
		if err != nil {
			return p.seriesError(n, err)
		}
		if l.valueCount > 0 {
			p.affectedNodes = append(p.affectedNodes, n)
		}
		removed.Values += l.valueCount
		decrementCounters(&c, *l)
		left[n] = &c
	}
	if err := p.updateSeriesBounds(left); err != nil {
		return err
	}
	for _, n := range nodes {
		if err := p.putSeries(n, left[n]); err != nil {
			return err
		}
	}
	decrementCounters(&p.metricRecord.Counters, counterDecrement{removed.Values, buckets})
	return p.updateMetricBounds()
}

// decrementCounters subtracts the deleted values and buckets from c. c.Buckets may stay too high,
// because deleted buckets cannot be counted once they have expired from the base tier.
func decrementCounters(c *rows.Counters, l counterDecrement) {
	c.Count -= min(l.valueCount, c.Count)
	c.Buckets = min(c.Buckets-min(l.bucketCount, c.Buckets), c.Count)
	if c.Count == 0 {
		*c = rows.Counters{}
	}
}

func (p *removalPlanner) seriesError(node uint32, err error) error {
	return newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q, node %d", p.metric.name, node), err)
}

func (p *removalPlanner) seriesCounters(node uint32) (rows.Counters, error) {
	c, err := p.writer.Series(p.newState.nodeCount).Get(rows.SeriesKey{Metric: p.removal.metric, Node: node})
	if c.Count == 0 {
		return c, cmp.Or(err, rows.ErrMissing)
	}
	return c, err
}

func (p *removalPlanner) putSeries(node uint32, c *rows.Counters) error {
	series, key := p.writer.Series(p.newState.nodeCount), rows.SeriesKey{Metric: p.removal.metric, Node: node}
	if c.Count > 0 {
		series.Put(key, *c)
	} else {
		p.metricRecord.Nodes--
		series.Delete(key)
	}
	return p.writer.Err
}

// updateSeriesBounds finds a new first or last bucket for each series that loses its current one.
// It searches the retained fleet rows, so the result is only as precise as their buckets.
func (p *removalPlanner) updateSeriesBounds(left map[uint32]*rows.Counters) error {
	span, base := p.removal.span, int64(p.tiers.Base())
	firsts, lasts := new(rows.NodeSet), new(rows.NodeSet)
	for n, c := range left {
		if c.Count > 0 && span.Contains(c.First) {
			firsts.Add(n)
		}
		if c.Count > 0 && span.Contains(c.Last) {
			lasts.Add(n)
		}
	}
	shown := &finestTierFinder{tiers: p.tiers, cutoffs: p.removal.cutoffs.fleetRows, lowResolutionSpans: p.metricRecord.LowResolutionSpans}
	spans := shown.tierSpans()
	err := p.findNearestBuckets(firsts, spans, window.Span{From: span.To, To: window.MaxTime}, false, func(n uint32, b window.Bucket) {
		left[n].First = max(b.Start, span.To)
	})
	if err != nil {
		return err
	}
	err = p.findNearestBuckets(lasts, spans, window.Span{From: window.MinTime, To: span.From}, true, func(n uint32, b window.Bucket) {
		left[n].Last = min(b.End(), span.From) - base
	})
	if err != nil {
		return err
	}
	for n, c := range left {
		// The series' remaining values have all expired, so assume the latest time that they can
		// have.
		if lasts.Has(n) {
			c.Last = max(c.First, min(span.From, p.removal.cutoffs.fleetRows[len(p.tiers)-1])-base)
		}
		if firsts.Has(n) {
			c.First = c.Last
		}
		c.First = min(c.First, c.Last)
	}
	return nil
}

// findNearestBuckets searches a span for the first bucket of each wanted node. If back is true, it
// searches for the last bucket instead. For each hit it calls the found callback, and removes the node from wanted.
func (p *removalPlanner) findNearestBuckets(wanted *rows.NodeSet, spans []tierSpan, span window.Span, back bool, found func(uint32, window.Bucket)) error {
	if back {
		slices.Reverse(spans)
		defer slices.Reverse(spans)
	}
	for _, c := range spans {
		in := window.Span{From: max(c.span.From, span.From), To: min(c.span.To, span.To)}
		if wanted.Count == 0 || in.From >= in.To {
			continue
		}
		w := p.tiers[c.tier].Width
		in.From = w.Floor(in.From) // include a bucket that only overlaps the span
		read := p.fleetTable(c.tier).Rows
		if back {
			read = p.fleetTable(c.tier).RowsBackward
		}
		for row, err := range read(p.removal.metric, p.metricRecord.Ends[c.tier].Clip(in)) {
			p.nodeSet.Reset()
			if err == nil {
				err = p.nodeSet.Union(row.Set, p.newState.nodeCount)
			}
			if err != nil {
				return p.rowError(c.tier, p.metric, fleetRowNodeNumber, row.Start, err)
			}

			// Either set may be large, so a row must cost no more than its own size.
			for i, word := range p.nodeSet.Words() {
				for bit := range rows.SetBits(word & wanted.Word(i)) {
					n := 64*i + uint32(bit)
					wanted.Remove(n)
					found(n, w.Bucket(row.Start))
				}
			}
			if wanted.Count == 0 {
				return nil
			}
		}
	}
	return nil
}

// updateMetricBounds recomputes the metric's first and last bucket from its series, if either lies
// in the deleted span.
func (p *removalPlanner) updateMetricBounds() error {
	row, span := p.metricRecord, p.removal.span
	if row.Nodes == 0 && row.Count > 0 {
		return newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q", p.metric.name), errors.New("metric has values but no series"))
	}
	if row.Count == 0 || !span.Contains(row.First) && !span.Contains(row.Last) {
		return nil
	}
	first, last := window.MaxTime, window.MinTime
	for s, err := range p.writer.Series(p.newState.nodeCount).Of(p.removal.metric) {
		if err != nil {
			return p.seriesError(s.Node, err)
		}
		first, last = min(first, s.First), max(last, s.Last)
	}
	row.First, row.Last = first, last
	return nil
}
