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
	// MaxQuarantines is how many rulings may be in force at a time. All of them are
	// written by every flush.
	MaxQuarantines = 100

	maxEndedRules = 50 // that are remembered
)

// Ruling is a quarantine or a release that was ordered.
type Ruling struct {
	Quarantine
	Index uint64 // of its entry
	AtMs  int64  // log clock then, unix milliseconds
	// Ended is the entry since which it decides nothing any more, since later
	// rulings do or the metric was deleted. 0: it is in force.
	Ended   uint64
	EndedMs int64
}

func (r *Ruling) inForce() bool { return r.Ended == 0 }

func (r *Ruling) end(index uint64, clockMs int64) {
	if r.inForce() {
		r.Ended, r.EndedMs = index, clockMs
	}
}

// covers reports whether q has all the nodes and time of o, as far as the patterns
// tell. It ignores the metrics.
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

// mayOverlap reports whether a ruling in force and another one may share a node and a
// time. Two patterns may always, since nobody knows which nodes there will be. It
// ignores the metrics.
func (r *Ruling) mayOverlap(q *Quarantine) bool {
	if !r.inForce() || r.Span.From >= q.Span.To || q.Span.From >= r.Span.To {
		return false
	}
	a, errA := window.CompileNodes(r.Nodes)
	b, errB := window.CompileNodes(q.Nodes)
	if errA != nil || errB != nil {
		return false // Check has refused them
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

// ruleList are in the order of the log.
type ruleList []Ruling

// errTooManyRules refuses what would not fit.
var errTooManyRules = errors.New("too many rulings are in force")

// withRule returns the rulings with one more, and leaves l as it is. known says that
// nothing changes by it.
func (l ruleList) withRule(q *Quarantine, s *scopeResolver, index uint64, clockMs int64) (next ruleList, known bool, err error) {
	if l.implies(q, s) {
		return l, true, nil
	}
	next = append(slices.Clone(l), Ruling{Quarantine: *q, Index: index, AtMs: clockMs})
	for i := range next[:len(l)] {
		r, covers := &next[i], s.covers
		if q.Release && !r.Release {
			covers = s.coversStored
		}
		if r.inForce() && q.covers(&r.Quarantine) && covers(q.Metric, r.Metric) {
			r.end(index, clockMs)
		}
	}
	next = next.prune(s, index, clockMs)
	if n := next.countActive(); n > MaxQuarantines && n > l.countActive() {
		return l, false, errTooManyRules
	}
	return next, false, nil
}

// implies reports whether the rulings in force say already what q says.
func (l ruleList) implies(q *Quarantine, s *scopeResolver) bool {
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

// withoutMetric returns the rulings after a metric was deleted: the quarantines that are about
// nothing else end. A release stays while it is an exception from a wider quarantine.
func (l ruleList) withoutMetric(metric string, s *scopeResolver, index uint64, clockMs int64) ruleList {
	next := slices.Clone(l)
	for i := range next {
		if r := &next[i]; r.inForce() && !r.Release && s.coversStored(metric, r.Metric) {
			r.end(index, clockMs)
		}
	}
	return next.prune(s, index, clockMs)
}

// prune ends releases that nothing is left to except from, and forgets the oldest
// rulings that ended.
func (l ruleList) prune(s *scopeResolver, index uint64, clockMs int64) ruleList {
	for i := range l {
		r := &l[i]
		excepted := func(o Ruling) bool {
			return !o.Release && s.mayIntersect(o.Metric, r.Metric) && o.mayOverlap(&r.Quarantine)
		}
		if r.Release && r.inForce() && !slices.ContainsFunc(l[:i], excepted) {
			r.end(index, clockMs)
		}
	}
	forget := len(l) - l.countActive() - maxEndedRules
	return slices.DeleteFunc(l, func(r Ruling) bool {
		if r.inForce() || forget <= 0 {
			return false
		}
		forget--
		return true
	})
}

// countActive returns how many are in force.
func (l ruleList) countActive() (n int) {
	for i := range l {
		if l[i].inForce() {
			n++
		}
	}
	return n
}

// append writes
//
//	uvarint length . metric . zigzag from . uvarint (to - from) (s)
//	uvarint patterns . per pattern: uvarint length . text
//	uvarint release . uvarint length . reason . uvarint length . by
//	uvarint index . zigzag clock (ms) . uvarint ended . zigzag its clock (ms)
func (r *Ruling) append(b []byte) []byte {
	b = rows.AppendBytes(b, r.Metric)
	b = binary.AppendVarint(b, r.Span.From)
	b = binary.AppendUvarint(b, uint64(r.Span.To-r.Span.From))
	b = binary.AppendUvarint(b, uint64(len(r.Nodes)))
	for _, p := range r.Nodes {
		b = rows.AppendBytes(b, p)
	}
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

func readRule(r *binread.Reader) (l Ruling) {
	l.Metric = string(r.Bytes("metric", window.MaxMetricBytes))
	l.Span.From = r.Varint("quarantined from")
	l.Span.To = l.Span.From + int64(r.Number("quarantined to", rows.MaxSeconds))
	for range r.Number("patterns", window.MaxGlobs) {
		l.Nodes = append(l.Nodes, string(r.Bytes("pattern", window.MaxGlobBytes)))
	}
	l.Release = r.Number("release", 1) == 1
	l.Reason, l.By = string(r.Bytes("reason", MaxReasonBytes)), string(r.Bytes("by", MaxReasonBytes))
	l.Index, l.AtMs = r.Uvarint("index"), r.Varint("clock")
	l.Ended, l.EndedMs = r.Uvarint("ended"), r.Varint("clock")
	if r.Err == nil {
		if err := l.Check(); err != nil {
			r.Fail("ruling: %w", err)
		}
	}
	return l
}
