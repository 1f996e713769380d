// Package otlp reads what OpenTelemetry sends: it turns an export of metrics into the points
// of streams, and collects the answer that tells the sender what was not taken, and which
// setting helps.
//
// Histograms are taken as they are, with exponential or explicit buckets. Summaries are
// refused, as quantiles cannot be merged. Gauges and sums hold one value a point, and are
// taken if asked for.
//
// The package is pure: no clock, no network, no state. Which values a point adds to those
// counted before, package stream says.
package otlp

import (
	"cmp"
	"fmt"
	"mime"
	"slices"

	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

// Format is how requests and answers are written.
type Format uint8

// The formats of OTLP. gRPC has Protobuf.
const (
	Protobuf Format = iota
	JSON
)

// FormatOf returns the format that a Content-Type names. It returns false for any other.
func FormatOf(contentType string) (Format, bool) {
	mediaType, _, err := mime.ParseMediaType(contentType)
	if err != nil {
		return 0, false
	}
	switch mediaType {
	case "application/x-protobuf":
		return Protobuf, true
	case "application/json":
		return JSON, true
	}
	return 0, false
}

// ContentType returns the Content-Type of the format.
func (f Format) ContentType() string {
	if f == JSON {
		return "application/json"
	}
	return "application/x-protobuf"
}

// Options say what is taken. The zero value takes histograms only.
type Options struct {
	// NodeAttribute is the resource attribute that names the node. Where it is empty, or a
	// resource does not have it, the first that is there names the node: host.name,
	// k8s.pod.name, service.instance.id. The last resort is service.name, with a warning.
	NodeAttribute string

	// ResourceLabels are the resource attributes that become resource labels, besides the
	// service and the unit. They must pass CheckResourceLabels.
	ResourceLabels []string

	// Values takes gauges and sums, each point as one value:
	//
	//   - a gauge, or a sum that may fall, is a reading at the time of the point. A reading
	//     that is sent again with the same time counts once, with a new time again.
	//   - a delta sum is the increase in its interval, which counts once.
	//   - a cumulative sum that only rises is refused: its value is the age of the process more
	//     than anything else.
	//
	// Without it they are left out, and Answer.Ignored counts their points.
	Values bool

	// Collisions, if not nil, observes the names of metrics and labels.
	Collisions *intake.Collisions

	// Buffers, if not nil, receives the points of one request. It must be empty.
	Buffers *intake.Buffers
}

// Point is a point of one stream, as OpenTelemetry identifies it.
type Point = intake.Point

// Decode returns the accepted points of an export request in order, and an answer that
// holds the refusals of all others. An error rejects the whole request permanently. It
// wraps intake.ErrTooLarge if decoding would take more than intake.MaxDecodedBytes.
func Decode(body []byte, f Format, o Options) ([]Point, *Answer, error) {
	if o.Buffers == nil {
		o.Buffers = new(intake.Buffers)
	}
	d := decoder{options: o, answer: new(Answer)}
	data, err := unmarshal(body, f, &d.memory)
	if err != nil {
		return nil, nil, fmt.Errorf("read the export request: %w", err)
	}
	for _, r := range data.ResourceMetrics {
		if d.resource(r); d.err != nil {
			return nil, nil, fmt.Errorf("read the export request: %w", d.err)
		}
	}
	return o.Buffers.Points(), d.answer, nil
}

// maxKeyBytes bounds the total size of the stream keys of a request. Each key repeats
// its resource, scope and metric name, which the request contains only once.
const maxKeyBytes = 256 << 20

// decoder collects the points of a request.
type decoder struct {
	options Options
	answer  *Answer

	memory   intake.Estimate
	keyBytes int
	err      error // set once a limit is exceeded; no points are added after that

	current origin
	labels  intake.Labels // scratch space

	attributes               key        // of the current point
	legacyPrefix, namePrefix prefixHash // of the current instrument, with its process and without
}

// instrument holds everything that the points of one metric share.
type instrument struct {
	name   string
	key    key            // process, scope, name, unit and type
	labels []window.Label // resource labels
	hashed bool           // the decoder's prefixes are those of key

	observed     bool       // Options.Collisions has seen the name
	observedKeys attributes // and the keys of these
}

func (d *decoder) resource(r *metrics.ResourceMetrics) {
	d.current = newOrigin(r.GetResource().GetAttributes(), d.options)
	for _, s := range r.ScopeMetrics {
		scope := d.copyKey(d.current.process)
		scope.text(s.GetScope().GetName())
		scope.text(s.GetScope().GetVersion())
		scope.attributes(s.GetScope().GetAttributes())
		for _, m := range s.Metrics {
			d.metric(m, d.copyKey(scope))
		}
	}
}

// metric takes the points of a metric. The key holds the scope so far.
func (d *decoder) metric(m *metrics.Metric, scope key) {
	in := instrument{name: m.Name, key: scope, labels: appendResourceLabel(d.current.labels, "unit", m.Unit)}
	in.key.text(m.Name)
	in.key.text(m.Unit)
	switch data := m.Data.(type) {
	case *metrics.Metric_ExponentialHistogram:
		temporality := data.ExponentialHistogram.GetAggregationTemporality()
		in.key.text(histogramType(temporality))
		for _, p := range data.ExponentialHistogram.GetDataPoints() {
			point, why := exponentialPoint(p, temporality, d.options.Buffers)
			point.Instant = d.current.isInstant(p.Count)
			d.add(&in, p.Attributes, p.Flags, point, why)
		}
	case *metrics.Metric_Histogram:
		temporality := data.Histogram.GetAggregationTemporality()
		in.key.text(histogramType(temporality))
		for _, p := range data.Histogram.GetDataPoints() {
			point, why := explicitPoint(p, temporality)
			point.Instant = d.current.isInstant(p.Count)
			d.add(&in, p.Attributes, p.Flags, point, why)
		}
	case *metrics.Metric_Gauge:
		in.key.text("gauge")
		d.values(&in, data.Gauge.GetDataPoints(), reading)
	case *metrics.Metric_Sum:
		in.key.text("sum " + data.Sum.GetAggregationTemporality().String())
		d.values(&in, data.Sum.GetDataPoints(), sumKind(data.Sum))
	case *metrics.Metric_Summary:
		d.answer.refuse(m.Name, uint64(len(data.Summary.GetDataPoints())), errSummary)
	}
}

// histogramType names the type of a histogram in its key. It is the same for both kinds of
// buckets, so that a stream continues when a Collector begins or ceases to convert it.
func histogramType(t metrics.AggregationTemporality) string { return "histogram " + t.String() }

// values takes points of single values, if asked for.
func (d *decoder) values(in *instrument, points []*metrics.NumberDataPoint, kind valueKind) {
	if !d.options.Values {
		d.answer.Ignored += uint64(len(points))
		return
	}
	for _, p := range points {
		point, why := valuePoint(p, kind)
		d.add(in, p.Attributes, p.Flags, point, why)
	}
}

// add takes a point, or refuses it for a reason that is found by now or here. An end marker
// is never refused, since it has no values to lose.
func (d *decoder) add(in *instrument, attributes attributes, flags uint32, p stream.Point, why *intake.Refusal) {
	if !d.chargeKey(in.key) || d.err != nil {
		return
	}
	r := &d.current
	why = cmp.Or(why, r.nodeRefused)
	var m window.Metric
	if why == nil {
		m, why = d.metricOf(in.name, attributes, in.labels)
	}
	switch {
	case why != nil && !recorded(flags):
		return
	case why != nil:
		d.answer.refuse(in.name, 1, why)
		return
	case r.nodeWarning != nil && !p.End:
		d.answer.warn(in.name, 1, r.nodeWarning)
	}
	d.observeNames(in, m, attributes)
	point := Point{Metric: m, Node: r.node, Stream: d.identify(in, attributes, p), Point: p}
	d.options.Buffers.Add(&point)
	d.err = d.memory.AddPoint(&point)
}

// copyKey returns a copy of k to extend, or nil beyond maxKeyBytes.
func (d *decoder) copyKey(k key) key {
	if !d.chargeKey(k) {
		return nil
	}
	return slices.Clone(k)
}

// chargeKey counts a copy of k, and reports whether that is within maxKeyBytes.
func (d *decoder) chargeKey(k key) bool {
	if d.keyBytes+len(k) > maxKeyBytes {
		d.err = intake.ErrTooLarge
		return false
	}
	d.keyBytes += len(k)
	return true
}

// recorded tells whether a point has a value. One without says that its stream has ended.
func recorded(flags uint32) bool {
	return flags&uint32(metrics.DataPointFlags_DATA_POINT_FLAGS_NO_RECORDED_VALUE_MASK) == 0
}
