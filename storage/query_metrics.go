package storage

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// selection is the metrics that a query reads: those that its selector matches and
// whose extent overlaps the span that it needs.
//
// Entries are applied while a query starts. They add metrics, extend extents and move the
// horizons on which the span depends. So the selection is made without DB.mu, where
// matching may take its time, and is updated under the lock for the state that the view
// shows. Extents never shrink, so no metric with values in that state is left out.
type selection struct {
	names   *catalogue
	sel     window.Selector
	open    bool              // the selector leaves ordinary labels open
	name    string            // of the selector, with the mark if it selects shadows
	visible func(string) bool // see Visible
	widest  window.Width      // of the tiers

	// candidates are the metrics on which the result depends, by number. For an open
	// selector these are all metrics of its name: if none of the selected ones has a
	// value, the result says whether another one has.
	candidates []*metric
	judged     []bool // by candidate: it was found in the span, and has been matched
	seen       int    // metrics of the catalogue that were considered as candidates

	// spans are tried in order until one selects no more than window.MaxSelected.
	spans []spanFor
	// metrics are the selected ones, by number. The slice is replaced, never written to.
	metrics []*metric
}

// choose looks up the candidates of a selector, or their shadows. It returns
// window.ErrUnknownMetric if there are none. Nothing is selected before selectIn.
func (db *DB) choose(ctx context.Context, sel window.Selector, shadows bool) (*selection, error) {
	mark := ""
	if shadows {
		mark = rows.ShadowMark
	}
	db.mu.RLock()
	err := db.usable()
	if err == nil && db.cluster.ID == "" {
		err = ErrNotInitialised
	}
	if err != nil {
		db.mu.RUnlock()
		return nil, err
	}
	text, closed := sel.Metric()
	c := &selection{
		names: db.names, sel: sel, open: !closed, name: mark + sel.Name(), visible: visible(ctx),
		widest: db.cluster.Tiers[len(db.cluster.Tiers)-1].Width, seen: len(db.names.metrics),
	}
	named := db.names.named(c.name)
	if c.candidates = named; closed {
		c.candidates = db.names.variants(mark, text)
	}
	db.mu.RUnlock()

	isVisible := func(m *metric) bool { return c.visible(m.name) }
	switch {
	case slices.ContainsFunc(c.candidates, isVisible):
		c.judged = make([]bool, len(c.candidates))
		return c, nil
	case c.open:
		return nil, unknown(sel.Name(), shadows)
	case !shadows && sel.String() == sel.Name() && slices.ContainsFunc(named, isVisible):
		return nil, fmt.Errorf(`%q is counted with labels only, a question about "%s{*}" has all of them: %w`, sel, sel, window.ErrUnknownMetric)
	}
	return nil, unknown(sel.String(), shadows)
}

// unknown says that there is nothing of a name, or nothing aside.
func unknown(name string, shadows bool) error {
	if shadows {
		return fmt.Errorf("nothing of %q is quarantined: %w", name, window.ErrUnknownMetric)
	}
	return fmt.Errorf("%q: %w", name, window.ErrUnknownMetric)
}

// selectIn selects the metrics that may have values in the first span. If they are too
// many, it tries the next one.
func (db *DB) selectIn(ctx context.Context, c *selection, spans ...spanFor) error {
	for c.spans = spans; ; c.spans = c.spans[1:] {
		db.mu.RLock()
		if db.names != c.names {
			db.mu.RUnlock()
			return errSwapped
		}
		found := c.find(c.spans[0](&db.live))
		db.mu.RUnlock()
		for part := range slices.Chunk(found, checkEvery) {
			if err := ctx.Err(); err != nil {
				return err
			}
			c.metrics = append(c.metrics, c.match(part)...) // not shared yet
		}
		if len(c.metrics) <= window.MaxSelected || len(c.spans) == 1 {
			return nil
		}
		c.metrics = nil
		clear(c.judged)
	}
}

// find returns the candidates that are in a span and were not found before. DB.mu is held.
func (c *selection) find(span window.Span) (found []*metric) {
	wide := span // a coarsened span widens the query, even if its values are deleted
	if !span.Empty() {
		wide = span.Outward(c.widest)
	}
	for i, m := range c.candidates {
		if !c.judged[i] && (m.extent.Overlaps(span) || m.coarsened && m.extent.Overlaps(wide)) {
			c.judged[i] = true
			found = append(found, m)
		}
	}
	return found
}

// match filters candidates in place by the selector and the caller's scope.
func (c *selection) match(found []*metric) []*metric {
	return slices.DeleteFunc(found, func(m *metric) bool { return !c.visible(m.name) || c.open && !c.sel.Match(m.text()) })
}

// update adds the metrics that a state has in the span. DB.mu is held.
func (c *selection) update(s *state) {
	for ; c.seen < int(s.metrics); c.seen++ {
		if m := c.names.metrics[c.seen]; window.Metric(m.name).Name() == c.name && (c.open || c.sel.Match(m.text())) {
			c.candidates, c.judged = append(c.candidates, m), append(c.judged, false)
		}
	}
	for { // a coarsened metric widens the span when it is selected
		more := c.match(c.find(c.spans[0](s)))
		if len(more) == 0 {
			return
		}
		c.metrics = slices.Concat(c.metrics, more)
		slices.SortFunc(c.metrics, byNumber)
	}
}

// concerns reports by number the metrics that the result depends on.
func (c *selection) concerns() func(uint32) bool {
	return func(n uint32) bool {
		_, ok := slices.BinarySearchFunc(c.candidates, n, func(m *metric, n uint32) int { return cmp.Compare(m.number, n) })
		return ok
	}
}

// overCoarsened is metric.overCoarsened for all of them. DB.mu is held.
func (c *selection) overCoarsened(span window.Span, tiers window.Tiers) window.Span {
	for _, m := range c.metrics {
		span = m.overCoarsened(span, tiers)
	}
	return span
}

// tooMany refuses a selector that selects more metrics than are merged.
func (c *selection) tooMany() error {
	if len(c.metrics) <= window.MaxSelected {
		return nil
	}
	return &window.InputError{
		Field: "metric", Reason: window.ReasonTooMany, Limit: fmt.Sprint(window.MaxSelected),
		Message: fmt.Sprintf("%s selects %d metrics, at most %d are merged: ask for fewer", c.sel, len(c.metrics), window.MaxSelected),
	}
}

// querySpans are the spans of a query, each as wide as any state of the file can make it.
// All are nil for all time.
type querySpans struct {
	merged spanFor // whose values are in the results
	needed spanFor // that, the window before and all later time, for the completeness
}

// selectFor selects the metrics of a query and returns its spans.
func (db *DB) selectFor(ctx context.Context, q window.Query, c *selection, fleet bool) (querySpans, error) {
	if q.Span.IsAll() {
		return querySpans{}, db.selectIn(ctx, c, retained(fleet))
	}
	cluster, ok := db.Cluster()
	if !ok {
		return querySpans{}, ErrNotInitialised
	}
	tiers := cluster.Tiers
	widen := func(s *state, span window.Span) window.Span {
		return s.coarse.of(c.sel.Name()).reach(c.overCoarsened(span, tiers), tiers)
	}
	merged := func(s *state) window.Span {
		covered := widen(s, tiers.Kept(q.Span, s.kept.of(fleet)))
		if q.Rolls() && !covered.Empty() {
			// The steps begin with what is covered; the first window, before that.
			covered.From = max(window.MinTime, covered.From-q.Reach())
			covered = widen(s, tiers.Kept(covered, s.kept.of(fleet)))
		}
		return covered
	}
	needed := func(s *state) window.Span { return widen(s, withBefore(q, merged(s), tiers, s.kept)) }
	// Metrics that began after the window only tell when a missing node was last seen.
	// They must not get the query rejected.
	withoutLater := func(s *state) window.Span { return window.Span{From: needed(s).From, To: merged(s).To} }
	return querySpans{merged, needed}, db.selectIn(ctx, c, needed, withoutLater)
}

// retained is the time of which some tier keeps rows of the fleet, or of single nodes.
func retained(fleet bool) spanFor {
	return func(s *state) window.Span { return window.Span{From: s.oldestKept(fleet), To: window.MaxTime} }
}

// oldestKept returns the time before which all rows of the fleet, or of single nodes,
// have expired.
func (s *state) oldestKept(fleet bool) int64 {
	kept := s.kept.of(fleet)
	if len(kept) == 0 {
		return window.MinTime
	}
	return kept[len(kept)-1]
}
