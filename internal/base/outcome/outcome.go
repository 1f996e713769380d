// Package outcome describes the fate of the histogram points that OTLP and remote write deliver.
// The stage of ingestion that decides a point's fate adds the point to a Tally, exactly once.
package outcome

import (
	"math"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// Kind is the fate of a point.
type Kind uint8

// Every point has one of these outcomes.
const (
	Counted   Kind = iota // the point's new values are stored
	Duplicate             // the point has no new values, or another point delivers them
	Baseline              // the point's values may be old, so only later increases are counted
	Ignored               // the point is not counted, and its sender receives no error
	Rejected              // the point is not counted, and its sender receives an error
	Dropped               // a client has lost the values before they were ingested, and has reported that
)

// String returns the outcome in one word.
func (k Kind) String() string {
	return [...]string{"counted", "duplicate", "baseline", "ignored", "rejected", "dropped"}[k]
}

// Effect is the consequence of an outcome for query results.
type Effect uint8

// The effects are in ascending order of severity.
const (
	Expected Effect = iota // the outcome is normal, or the series is ignored deliberately
	Suspect                // the sender misbehaves, and counts may be wrong
	Loss                   // values that should be counted are missing
)

// String returns the effect in one word.
func (e Effect) String() string { return [...]string{"expected", "suspect", "loss"}[e] }

// Reason is an outcome with its cause.
type Reason struct {
	Kind   Kind
	Effect Effect
	Code   string // stable identifier of the cause, in snake case
	Remedy string // the cause and the next step, for people
}

// Rejection returns the Reason for a point that is rejected with the given error.
func Rejection(code, message string) Reason {
	return Reason{Kind: Rejected, Effect: Loss, Code: code, Remedy: message}
}

// Point describes a point for a Tally.
type Point struct {
	// Metric holds only the name if the labels are invalid. An invalid name is arbitrary text.
	Metric window.Metric
	Node   string // empty if unknown
	At     int64  // timestamp in Unix nanoseconds, or 0 if unknown
	// Values is the number of values that were stored if the outcome is Counted. Otherwise it is
	// the number of values that were left out for good, as far as it is known.
	Values uint64
}

// Key identifies the points that are summarised together.
type Key struct {
	Name   string // metric name
	Kind   Kind
	Code   string
	Effect Effect
}

// MaxNodes bounds the nodes that are listed for one Key. With fewer, a fleet hides more of its faulty hosts. More take
// memory, and lengthen each listing.
const MaxNodes = 100

// Summary describes the points with one Key.
type Summary struct {
	Reason         Reason
	Points, Values uint64
	Example        Point

	// ByNode divides the points of a problem among the first MaxNodes nodes. If it is nil, only the node of Example is known.
	ByNode map[string]*Summary
}

// Tally summarises the outcomes of one request. The zero value is empty. It is not safe for
// concurrent use.
type Tally struct {
	summaries   map[Key]*Summary
	retractions []Retraction
}

// Retraction withdraws a point that an earlier Tally has listed, because its values were counted
// after all.
type Retraction struct {
	Reason Reason // under which the point was listed
	Point  Point
}

// Add records the outcome of a point. It copies the strings that it keeps, so they may point into
// a request.
func (t *Tally) Add(r Reason, p Point) {
	s := t.summaries[Key{p.Metric.Name(), r.Kind, r.Code, r.Effect}]
	if s == nil {
		if t.summaries == nil {
			t.summaries = make(map[Key]*Summary)
		}
		s = &Summary{Reason: r, Example: p.clone()}
		t.summaries[Key{s.Example.Metric.Name(), r.Kind, r.Code, r.Effect}] = s
	}
	s.count(p)

	if r.Effect != Expected && p.Node != "" {
		s.countForNode(p)
	}
}

func (s *Summary) count(p Point) {
	s.Points++
	s.Values = AddValues(s.Values, p.Values)
}

func (s *Summary) countForNode(p Point) {
	part := s.ByNode[p.Node]
	if part == nil {
		if len(s.ByNode) == MaxNodes {
			return
		}
		if s.ByNode == nil {
			s.ByNode = make(map[string]*Summary)
		}

		part = &Summary{Reason: s.Reason, Example: p.clone()}
		s.ByNode[part.Example.Node] = part
	}
	part.count(p)
}

func (p Point) clone() Point {
	p.Metric = window.Metric(strings.Clone(string(p.Metric)))
	p.Node = strings.Clone(p.Node)
	return p
}

// AddValues returns a+b, or the largest count on overflow. An ignored point can claim any count.
func AddValues(a, b uint64) uint64 { return a + min(b, math.MaxUint64-a) }

// Summaries returns the recorded outcomes. The caller must not modify them.
func (t *Tally) Summaries() map[Key]*Summary { return t.summaries }

// Retract records a retraction.
func (t *Tally) Retract(r Retraction) { t.retractions = append(t.retractions, r) }

// Retractions returns the recorded retractions. The caller must not modify them.
func (t *Tally) Retractions() []Retraction { return t.retractions }
