// Package intake turns what other systems measured into metrics and values of ours: it maps
// names and labels, bounds the number of metrics, and counts what it refuses by reason.
//
// It leaves to others how measurements arrive and how they are parsed (package statsd for one),
// and where the values of a metric go.
package intake

import (
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// maxExcerpt is how much of a refused measurement is logged.
	maxExcerpt = 80

	// logEvery is how often a refusal is logged for one reason. More often fills the log of a
	// machine with one misbehaving program.
	logEvery = 10 * time.Second
)

// Refusal is why a measurement is refused.
type Refusal struct {
	Reason  string // one word, for counting
	Message string // for people
}

// NewRefusal returns a Refusal.
func NewRefusal(reason, message string) *Refusal { return &Refusal{Reason: reason, Message: message} }

// Error returns the message.
func (r *Refusal) Error() string { return r.Message }

var (
	errManySeries = NewRefusal("too_many_series", "a new metric past the limit")
	errNotCounted = NewRefusal("not_counted", "a value that no sketch takes")
)

// Target takes the values of one metric, each n times. A *client.Handle is one.
type Target interface {
	AddIntN(v int64, n uint64)
	AddN(v float64, n uint64) error
}

// Intake finds the series of measurements and keeps count of what is left out. It is not safe
// for concurrent use.
type Intake struct {
	// Refused and Ignored count what was left out, by reason and by kind.
	Refused, Ignored map[string]uint64

	// Describe, if set, returns the name and labels of a spelling before they were mapped
	// to m, in the form of the function Describe. The Intake then warns once for each
	// metric that is reached from two different descriptions.
	Describe func(as Spelling, m window.Metric) string

	open      func(window.Metric) Target
	maxSeries int
	log       *slog.Logger
	spellings map[Spelling]*Series
	series    map[window.Metric]*Series
	warned    map[string]*warning // by reason

	collisions *Collisions
}

// Spelling is how a measurement names its series. Finding the series by it spares making the
// metric, which costs ten times as much.
type Spelling struct{ Name, Labels string }

// Series is one metric with its labels.
type Series struct {
	target Target
	carry  Carry
}

// warning is what was logged about one reason.
type warning struct {
	next time.Time // not again before
	held uint64    // refusals since that were not logged
}

// New returns an Intake of at most maxSeries metrics. It calls open once for each of them.
func New(open func(window.Metric) Target, maxSeries int, log *slog.Logger) *Intake {
	return &Intake{
		Refused: make(map[string]uint64), Ignored: make(map[string]uint64), open: open, maxSeries: maxSeries, log: log,
		spellings: make(map[Spelling]*Series), series: make(map[window.Metric]*Series), warned: make(map[string]*warning),
		collisions: NewCollisions(maxSeries, log),
	}
}

// Series returns the series that is spelled so. The first time it asks metric for its name.
func (in *Intake) Series(as Spelling, metric func() (window.Metric, error)) (*Series, error) {
	if s := in.spellings[as]; s != nil {
		return s, nil
	}
	m, err := metric()
	if err != nil {
		return nil, err
	}
	s := in.series[m]
	if s == nil {
		if len(in.series) >= in.maxSeries {
			return nil, errManySeries
		}
		s = &Series{target: in.open(m)}
		in.series[m] = s
	}
	if in.Describe != nil {
		in.collisions.ObserveMetric(string(m), in.Describe(as, m))
	}
	if len(in.spellings) >= 4*in.maxSeries {
		clear(in.spellings) // labels in ever other orders: begin again
	}
	// Parts of a line would keep all of its packet in memory.
	in.spellings[Spelling{strings.Clone(as.Name), strings.Clone(as.Labels)}] = s
	return s, nil
}

// Add counts a value that was sampled at a rate, 1 for every value.
func (s *Series) Add(v sketch.Number, rate float64) error {
	n := s.carry.Weight(rate)
	if i, ok := v.Int64(); ok {
		s.target.AddIntN(i, n)
		return nil
	}
	if err := s.target.AddN(v.Float64(), n); err != nil {
		return errors.Join(errNotCounted, err)
	}
	return nil
}

// Ignore counts what is no measurement of values, and logs the first of its kind.
func (in *Intake) Ignore(kind string) {
	in.Ignored[kind]++
	if in.Ignored[kind] == 1 {
		in.log.Info("ignored: this type has no quantiles; further ones are only counted", "type", kind)
	}
}

// Refuse counts a measurement by the *Refusal in err, and logs text, where none like it was
// logged lately.
func (in *Intake) Refuse(source, text string, err error) {
	r := errNotCounted
	errors.As(err, &r)
	in.Refused[r.Reason]++
	w := in.warned[r.Reason]
	if w == nil {
		w = &warning{}
		in.warned[r.Reason] = w
	}
	now := time.Now()
	if now.Before(w.next) {
		w.held++
		return
	}
	if len(text) > maxExcerpt {
		text = text[:maxExcerpt] + "..."
	}
	in.log.Warn("bad line", "source", source, "reason", r.Reason, "why", r.Message, "line", text, "unnamed_before", w.held)
	w.next, w.held = now.Add(logEvery), 0
}

// Shorten cuts a text for people down to so many bytes, and leaves no line break in it.
func Shorten(s string, limit int) string {
	s = strings.Map(func(r rune) rune {
		if r < ' ' {
			return ' '
		}
		return r
	}, s)
	if len(s) <= limit {
		return s
	}
	return strings.ToValidUTF8(s[:limit-3], "") + "..."
}
