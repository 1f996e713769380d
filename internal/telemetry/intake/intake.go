// Package intake converts measurements from other systems to dmt metrics and values. It maps names
// and labels, caches their series, and counts rejected input by reason.
//
// Receiving and parsing the measurements (see package statsd, for example) and storing the values
// are up to the caller.
package intake

import (
	"errors"
	"log/slog"
	"maps"
	"math"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// maxExcerptBytes is how much of a rejected line is logged.
	maxExcerptBytes = 80

	// rejectionLogInterval is the minimum time between two log messages about rejections with the
	// same reason. With a shorter interval, one misbehaving program could flood the log.
	rejectionLogInterval = 10 * time.Second

	// pruneGrowthDivisor lets the series grow by a quarter between two prunings. A larger value saves memory, and
	// scans the series more often.
	pruneGrowthDivisor = 4
)

// Rejection is an error that describes why a measurement was rejected.
type Rejection struct {
	Reason  string // short identifier under which rejections are counted
	Message string // human-readable explanation
}

// NewRejection returns a Rejection.
func NewRejection(reason, message string) *Rejection {
	return &Rejection{Reason: reason, Message: message}
}

// Error returns the message.
func (r *Rejection) Error() string { return r.Message }

// ErrTooManySeries is returned by Intake.Series at the limit on metrics.
var ErrTooManySeries = NewRejection("too_many_series", "the metric is new, and the limit on metrics in use has been reached")

var errInvalidValue = NewRejection("not_counted", "the value cannot be added to a sketch")

// Target receives the values of one metric. Each method adds v with weight n. *client.Handle
// implements it.
type Target interface {
	AddIntN(v int64, n uint64)
	AddN(v float64, n uint64) error
}

// Targets provides the Target of each metric, and enforces the limit on metrics.
type Targets interface {
	// Open returns the Target of m, or false if m is new and the limit is reached.
	Open(m window.Metric) (Target, bool)

	// Remembers reports whether m is still known since it was opened. Otherwise the Intake may drop its Target.
	Remembers(m window.Metric) bool
}

// Intake maps measurements to their series, and counts rejected and ignored input. It is not safe
// for concurrent use.
type Intake struct {
	// Rejected counts rejected measurements by reason, and Ignored counts ignored measurements by
	// type.
	Rejected, Ignored map[string]uint64

	// Describe is optional. If it is set, the Intake warns when two different incoming names map to
	// the same metric. The function must format raw, the incoming name and labels, by calling
	// intake.Describe.
	Describe func(raw RawName, m window.Metric) string

	targets          Targets
	maxSeries        int
	pruneAtSeries    int
	log              *slog.Logger
	seriesByRawName  map[RawName]*Series
	seriesByMetric   map[window.Metric]*Series
	logLimitByReason throttle.Limiter[string]

	collisions *Collisions
}

// RawName is the name and labels of a measurement exactly as they were received. It is a cache
// key: looking up a series by it is ten times cheaper than building the metric.
type RawName struct{ Name, Labels string }

// Series receives the values of one metric, and passes them to that metric's Target with a weight
// for their sample rate.
type Series struct {
	metric            window.Metric
	valueRecorder     Target
	sampleRateWeigher SampleWeigher
}

// New returns an Intake. maxSeries is the limit of targets, and bounds the cache of names.
func New(targets Targets, maxSeries int, log *slog.Logger) *Intake {
	return &Intake{
		Rejected: make(map[string]uint64), Ignored: make(map[string]uint64), targets: targets, maxSeries: maxSeries, log: log,
		seriesByRawName: make(map[RawName]*Series), seriesByMetric: make(map[window.Metric]*Series),
		collisions: NewCollisions(math.MaxInt, log), // prune bounds it
	}
}

// Series returns the cached series for a name and labels as received. On a cache miss, it builds
// the metric by calling the given function.
func (in *Intake) Series(raw RawName, metric func() (window.Metric, error)) (*Series, error) {
	if s := in.seriesByRawName[raw]; s != nil {
		return s, nil
	}
	m, err := metric()
	if err != nil {
		return nil, err
	}
	s := in.seriesByMetric[m]
	if s == nil {
		target, ok := in.targets.Open(m)
		if !ok {
			return nil, ErrTooManySeries
		}
		if len(in.seriesByMetric) >= in.pruneAtSeries {
			in.prune()
		}

		// The metric may be a substring of a line.
		m = window.Metric(strings.Clone(string(m)))
		s = &Series{metric: m, valueRecorder: target}
		in.seriesByMetric[m] = s
	}
	if in.Describe != nil {
		in.collisions.ObserveMetric(string(m), in.Describe(raw, m))
	}
	if len(in.seriesByRawName) >= 4*in.maxSeries {
		clear(in.seriesByRawName) // bound the cache, which grows if senders keep reordering their labels
	}
	// Clone the strings, because substrings of a line would keep its whole packet in memory.
	in.seriesByRawName[RawName{strings.Clone(raw.Name), strings.Clone(raw.Labels)}] = s
	return s, nil
}

// prune drops the series whose metrics the targets have forgotten. The other idle series stay, because each carries the
// rounding error of its sample rate.
func (in *Intake) prune() {
	for m := range in.seriesByMetric {
		if !in.targets.Remembers(m) {
			delete(in.seriesByMetric, m)
			in.collisions.forgetMetric(string(m))
		}
	}
	maps.DeleteFunc(in.seriesByRawName, func(_ RawName, s *Series) bool { return in.seriesByMetric[s.metric] == nil })

	in.pruneAtSeries = len(in.seriesByMetric) + len(in.seriesByMetric)/pruneGrowthDivisor
}

// Add records a value that was sampled at the given rate. A rate of 1 means no sampling.
func (s *Series) Add(v sketch.Number, rate float64) error {
	n := s.sampleRateWeigher.Weight(rate)
	if i, ok := v.Int64(); ok {
		s.valueRecorder.AddIntN(i, n)
		return nil
	}
	if err := s.valueRecorder.AddN(v.Float64(), n); err != nil {
		return errors.Join(errInvalidValue, err)
	}
	return nil
}

// Ignore counts a measurement whose type has no quantiles, such as a counter. It logs only the
// first measurement of each type.
func (in *Intake) Ignore(kind string) {
	in.Ignored[kind]++
	if in.Ignored[kind] == 1 {
		in.log.Info("ignored: this type has no quantiles; further ones are only counted", "type", kind)
	}
}

// Reject counts a rejected measurement by its reason, which it takes from the *Rejection in err. It
// also logs the rejected line, unless it has recently logged the same reason.
func (in *Intake) Reject(source, text string, err error) {
	r := errInvalidValue
	errors.As(err, &r)
	in.Rejected[r.Reason]++
	suppressed, ok := in.logLimitByReason.AllowN(r.Reason, 1, rejectionLogInterval)
	if !ok {
		return
	}
	if len(text) > maxExcerptBytes {
		text = text[:maxExcerptBytes] + "..."
	}
	in.log.Warn("bad line", "source", source, "reason", r.Reason, "why", r.Message, "line", text, "unnamed_before", suppressed)
}

// Shorten truncates a human-readable text to at most limit bytes, and replaces control characters
// such as line breaks with spaces.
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
