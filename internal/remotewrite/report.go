package remotewrite

import (
	"fmt"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
)

// Kind is something that is taken and ignored.
type Kind uint8

// The kinds. Nothing but a histogram of counts since a start has quantiles for a window.
const (
	Samples Kind = iota // of gauges, counters, summaries and classic histograms
	Exemplars
	Metadata
	GaugeHistograms // which are not cumulative
	FloatHistograms // results of recording rules
	CustomBuckets   // classic histograms in another form
	Kinds           // how many there are
)

// String returns the kind in one word.
func (k Kind) String() string {
	return [...]string{"sample", "exemplar", "metadata", "gauge_histogram", "float_histogram", "custom_buckets"}[k]
}

// Why histograms are refused. Each says what to change where that can be said.
var (
	errTime        = intake.NewRefusal("bad_time", "the time is out of range")
	errSchema      = intake.NewRefusal("bad_schema", "the schema is none of -4 to 8")
	errCount       = intake.NewRefusal("bad_count", "the count is not the sum of the buckets")
	errBuckets     = intake.NewRefusal("bad_buckets", "the buckets are not those of the spans")
	errManyBuckets = intake.NewRefusal("too_many_buckets", "there are more than 65,536 buckets or spans; set native_histogram_bucket_limit")
	errZeros       = intake.NewRefusal("zero_threshold", "values that are not zero were counted as zero; leave the zero threshold of the client library at its default")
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

	tally intake.Tally
	notes []note
}

// note is one reason, and the histograms that it holds for.
type note struct {
	why    intake.Refusal
	metric string // the first
	points uint64
}

func (r *Report) ignore(k Kind) { r.Ignored[k]++ }

// Refuse says that a point was not counted, and why.
func (r *Report) Refuse(p intake.Point, why *intake.Refusal) { r.refuse(p.Metric.Name(), why) }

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
