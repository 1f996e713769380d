package storage

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// MaxQuarantines bounds the number of active quarantine rules. Every flush writes all of them.
	MaxQuarantines = 100

	maxEndedRules = 50 // number of ended rules kept for listings
)

// Ruling is a quarantine rule: a quarantine or release that has been applied.
type Ruling struct {
	Quarantine
	Index uint64 // index of the rule's log entry
	AtMs  int64  // log clock when the rule was applied, in Unix milliseconds
	// Ended is the index of the entry that ended the rule, by superseding it or by deleting the
	// metric. It is 0 while the rule is active.
	Ended   uint64
	EndedMs int64
}

func (r *Ruling) isActive() bool { return r.Ended == 0 }

func (r *Ruling) end(index uint64, clockMs int64) {
	if r.isActive() {
		r.Ended, r.EndedMs = index, clockMs
	}
}

// covers reports whether q selects all nodes and all time that o selects. It ignores the metrics.
// It may return false for wildcard patterns that it cannot compare.
func (q *Quarantine) covers(o *Quarantine) bool {
	if q.Span.From > o.Span.From || q.Span.To < o.Span.To {
		return false
	}
	nodes, err := window.CompileNodes(q.Nodes)
	if err != nil || nodes.All() {
		return err == nil
	}
	missing := func(pattern string) bool {
		if slices.Contains(q.Nodes, pattern) {
			return false
		}
		one, err := window.CompileNodes([]string{pattern})
		ids, exact := one.Exact()
		return err != nil || !exact || !nodes.Match(ids[0])
	}
	return len(o.Nodes) > 0 && !slices.ContainsFunc(o.Nodes, missing)
}

// mayOverlap reports whether r is active and may share a node and a time with q. Two wildcard
// patterns are assumed to overlap, because future nodes are unknown. It ignores the metrics.
func (r *Ruling) mayOverlap(q *Quarantine) bool {
	if !r.isActive() || r.Span.From >= q.Span.To || q.Span.From >= r.Span.To {
		return false
	}
	a, errA := window.CompileNodes(r.Nodes)
	b, errB := window.CompileNodes(q.Nodes)
	if errA != nil || errB != nil {
		return false // Check has already validated the patterns
	}
	ids, exact := a.Exact()
	if !exact {
		if ids, exact = b.Exact(); !exact {
			return true
		}
		b = a
	}
	return slices.ContainsFunc(ids, b.Match)
}

// quarantineRuleList holds quarantine rules in log order.
type quarantineRuleList []Ruling

// errTooManyRules rejects a rule that would exceed MaxQuarantines.
var errTooManyRules = errors.New("too many active quarantine rules")

// withRule returns a copy of the list with the rule q added. It ends the rules that q supersedes.
// If q would change nothing, it returns the list itself and true.
func (l quarantineRuleList) withRule(q *Quarantine, s *ruleScopeResolver, index uint64, clockMs int64) (next quarantineRuleList, known bool, err error) {
	if l.alreadyHasEffectOf(q, s) {
		return l, true, nil
	}
	next = append(slices.Clone(l), Ruling{Quarantine: *q, Index: index, AtMs: clockMs})
	for i := range next[:len(l)] {
		r, covers := &next[i], s.covers
		if q.Release && !r.Release {
			covers = s.selectsAllStoredMetricsOf
		}
		if r.isActive() && q.covers(&r.Quarantine) && covers(q.Metric, r.Metric) {
			r.end(index, clockMs)
		}
	}
	next = next.pruneEndedRules(s, index, clockMs)
	if n := next.countActive(); n > MaxQuarantines && n > l.countActive() {
		return l, false, errTooManyRules
	}
	return next, false, nil
}

// alreadyHasEffectOf reports whether adding the quarantine or release q to the active rules would
// change nothing.
func (l quarantineRuleList) alreadyHasEffectOf(q *Quarantine, s *ruleScopeResolver) bool {
	for i := len(l) - 1; i >= 0; i-- {
		switch r := &l[i]; {
		case !s.mayIntersect(r.Metric, q.Metric) || !r.mayOverlap(q):
		case r.Release != q.Release:
			return false
		case r.covers(q) && s.covers(r.Metric, q.Metric):
			return true
		}
	}
	return q.Release
}

// withoutMetric returns the rules that remain after a whole metric was deleted. It ends each
// quarantine that selects no other metric. It keeps a release that still exempts values from an
// active quarantine.
func (l quarantineRuleList) withoutMetric(metric string, s *ruleScopeResolver, index uint64, clockMs int64) quarantineRuleList {
	next := slices.Clone(l)
	for i := range next {
		if r := &next[i]; r.isActive() && !r.Release && s.selectsAllStoredMetricsOf(metric, r.Metric) {
			r.end(index, clockMs)
		}
	}
	return next.pruneEndedRules(s, index, clockMs)
}

// pruneEndedRules ends each release that no longer overlaps an active quarantine. It then drops the
// oldest ended rules until at most maxEndedRules remain.
func (l quarantineRuleList) pruneEndedRules(s *ruleScopeResolver, index uint64, clockMs int64) quarantineRuleList {
	for i := range l {
		r := &l[i]
		excepted := func(o Ruling) bool {
			return !o.Release && s.mayIntersect(o.Metric, r.Metric) && o.mayOverlap(&r.Quarantine)
		}
		if r.Release && r.isActive() && !slices.ContainsFunc(l[:i], excepted) {
			r.end(index, clockMs)
		}
	}
	forget := len(l) - l.countActive() - maxEndedRules
	return slices.DeleteFunc(l, func(r Ruling) bool {
		if r.isActive() || forget <= 0 {
			return false
		}
		forget--
		return true
	})
}

// countActive returns the number of active rules.
func (l quarantineRuleList) countActive() (n int) {
	for i := range l {
		if l[i].isActive() {
			n++
		}
	}
	return n
}

// append writes
//
//	uvarint length . metric . zigzag from . uvarint (to - from) (s)
//	uvarint patterns . per pattern: uvarint length . text
func (d *Deletion) append(b []byte) []byte {
	b = rows.AppendBytes(b, d.Metric)
	b = binary.AppendVarint(b, d.Span.From)
	b = binary.AppendUvarint(b, uint64(d.Span.To-d.Span.From))
	b = binary.AppendUvarint(b, uint64(len(d.Nodes)))
	for _, p := range d.Nodes {
		b = rows.AppendBytes(b, p)
	}
	return b
}

func readDeletion(r *binread.Reader) (d Deletion) {
	d.Metric = string(r.Bytes("metric", window.MaxMetricBytes))
	d.Span.From = r.Varint("start of the span")
	d.Span.To = d.Span.From + int64(r.Number("length of the span", rows.MaxSeconds))
	for range r.Number("patterns", window.MaxGlobs) {
		d.Nodes = append(d.Nodes, string(r.Bytes("pattern", window.MaxGlobBytes)))
	}
	return d
}

// append writes the rule's Deletion, and then
//
//	uvarint release . uvarint length . reason . uvarint length . by
//	uvarint index . zigzag clock (ms) . uvarint ended . zigzag its clock (ms)
func (r *Ruling) append(b []byte) []byte {
	b = r.Deletion.append(b)
	release := byte(0)
	if r.Release {
		release = 1
	}
	b = append(b, release)
	b = rows.AppendBytes(b, r.Reason)
	b = rows.AppendBytes(b, r.By)
	b = binary.AppendUvarint(b, r.Index)
	b = binary.AppendVarint(b, r.AtMs)
	b = binary.AppendUvarint(b, r.Ended)
	return binary.AppendVarint(b, r.EndedMs)
}

func readQuarantineRule(r *binread.Reader) (l Ruling) {
	l.Deletion = readDeletion(r)
	l.Release = r.Number("release", 1) == 1
	l.Reason, l.By = string(r.Bytes("reason", MaxReasonBytes)), string(r.Bytes("by", MaxReasonBytes))
	l.Index, l.AtMs = r.Uvarint("index"), r.Varint("clock")
	l.Ended, l.EndedMs = r.Uvarint("ended"), r.Varint("clock")
	if r.Err == nil {
		if err := l.Check(); err != nil {
			r.Fail("quarantine rule: %w", err)
		}
	}
	return l
}
