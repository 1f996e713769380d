package remotewrite

import (
	"fmt"
	"math"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/assembly"
	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
)

// Kind is something that is taken and ignored.
type Kind uint8

// The kinds. Nothing but a histogram of counts since a start has quantiles for a window.
const (
	Samples Kind = iota // of gauges, counters and summaries, and of classic histograms if those are off
	Exemplars
	Metadata
	GaugeHistograms    // which are not cumulative
	ComputedHistograms // results of recording rules: with fractional counts, or without a node
	CustomBuckets      // only with Options.Flat
	Kinds              // how many there are
)

// String returns the kind in one word.
func (k Kind) String() string {
	return [...]string{"sample", "exemplar", "metadata", "gauge_histogram", "float_histogram", "custom_buckets"}[k]
}

// Why histograms are refused. Each says what to change where that can be said.
var (
	errTime        = intake.NewRefusal("bad_time", "the time is out of range")
	errSchema      = intake.NewRefusal("bad_schema", "the schema is none of -4 to 8 and -53")
	errCount       = intake.NewRefusal("bad_count", "the count is not the sum of the buckets")
	errBuckets     = intake.NewRefusal("bad_buckets", "the buckets are not those of the spans")
	errManyBuckets = intake.NewRefusal("too_many_buckets", "there are more than 65,536 buckets or spans; set native_histogram_bucket_limit")
	errThreshold   = intake.NewRefusal("zero_threshold", "the zero threshold is negative or not finite")
	errCustom      = intake.NewRefusal("bad_buckets", "custom buckets need finite, ascending edges and only positive spans")
	errName        = intake.NewRefusal("bad_name", "the metric name is empty or too long, or has characters that cannot be shown")
	errLabel       = intake.NewRefusal("bad_label", "a label has more than 256 bytes, or characters that cannot be shown; drop it by write_relabel_configs")
	errManyLabels  = intake.NewRefusal("too_many_labels", "there are more than 64 labels; drop some by write_relabel_configs")
)

func noNode(label string) *intake.Refusal {
	return intake.NewRefusal("no_node", fmt.Sprintf("there is no label %s to name the node; --prometheus-node of dmt serve names another one", label))
}

const (
	// maxNotes is how many reasons a report names. Prometheus logs one line of 1024 bytes.
	maxNotes = 4

	maxNameText   = 60
	maxReasonText = 180
)

// Report collects what became of the histograms of a request, and what was ignored. The zero
// value is that of an empty one. It is not safe for concurrent use.
type Report struct {
	// Ignored is how many there were of each kind.
	Ignored [Kinds]uint64

	// Verdicts count the points by what package stream said of them.
	Verdicts map[stream.Verdict]uint64

	// Refused counts histograms.
	Refused uint64

	// Written counts everything that was not refused.
	Written Written

	tally intake.Tally
	notes []note
}

// Written holds the numbers for the response headers of remote write 2.0. Its specification
// counts all data that is accepted, whether it is stored or not, and Prometheus takes a
// response with only zeros for a failure. So ignored data counts too.
type Written struct{ Samples, Histograms, Exemplars uint64 }

// note is one reason, and the histograms that it holds for.
type note struct {
	why    intake.Refusal
	metric string // the first
	points uint64
}

func (r *Report) ignore(k Kind, n int) { r.Ignored[k] += uint64(n) }

// Refuse says that a point was not counted, and why.
func (r *Report) Refuse(p intake.Point, why *intake.Refusal) {
	written := &r.Written.Histograms
	if p.Classic {
		written = &r.Written.Samples // its other samples may be from other requests
	}
	*written -= min(1, *written)
	r.refuse(p.Metric.Name(), why)
}

// RefuseSample says that a sample of Request.Classic was not assembled, and why.
func (r *Report) RefuseSample(s *assembly.Sample, why *intake.Refusal) {
	r.refuseSample(s, s.Series.Metric.Name(), why)
}

// refuseSample refuses a classic histogram once, by its +Inf bucket. Its other samples are
// ignored: they may be alone in their request, and a sum may be that of a summary.
func (r *Report) refuseSample(s *assembly.Sample, metric string, why *intake.Refusal) {
	switch {
	case s.Stale:
	case s.Part == assembly.Bucket && math.IsInf(s.Edge, 1):
		r.Written.Samples--
		r.refuse(metric, why)
	default:
		r.ignore(Samples, 1)
	}
}

// Say takes the verdict or the error of stream.Next. An error must be about the point.
func (r *Report) Say(p intake.Point, what stream.Verdict, err error) {
	if err != nil {
		r.Refuse(p, intake.NewRefusal(intake.ReasonBadPoint, err.Error()))
		return
	}
	if r.Verdicts == nil {
		r.Verdicts = make(map[stream.Verdict]uint64)
	}
	r.Verdicts[what]++
}

func (r *Report) refuse(metric string, why *intake.Refusal) {
	metric = strings.Clone(metric) // it may be part of the request
	r.Refused++
	r.tally.Add(intake.Rejected{Reason: why.Reason, Count: 1, Metric: metric, Message: why.Message})
	for i := range r.notes {
		if r.notes[i].why == *why {
			r.notes[i].points++
			return
		}
	}
	if len(r.notes) < maxNotes {
		r.notes = append(r.notes, note{*why, metric, 1})
	}
}

// Tally returns the rejected histograms by reason.
func (r *Report) Tally() intake.Tally { return r.tally }

// Text returns the refusals in one line for people, empty if there are none.
func (r *Report) Text() string {
	if r.Refused == 0 {
		return ""
	}
	parts := make([]string, len(r.notes))
	for i, n := range r.notes {
		parts[i] = fmt.Sprintf("%d like %s: %s", n.points, intake.Shorten(n.metric, maxNameText), intake.Shorten(n.why.Message, maxReasonText))
	}
	what := "histograms were"
	if r.Refused == 1 {
		what = "histogram was"
	}
	return fmt.Sprintf("%d %s refused, and the others counted. %s", r.Refused, what, strings.Join(parts, ". "))
}
