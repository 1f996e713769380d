// Package otlp reads what OpenTelemetry sends: it turns an export of metrics into the points
// of streams, and collects the answer that tells the sender what was not taken, and which
// setting helps.
//
// Exponential histograms are taken as they are, for their bins are those of a sketch.
// Histograms with explicit buckets are refused, as their intervals would be as wide as the
// buckets. Gauges and sums hold one value a point, and are taken if asked for.
//
// The package is pure: no clock, no network, no state. Which values a point adds to those
// counted before, package stream says.
package otlp

import (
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

// Options say what is taken. The zero value takes exponential histograms only.
type Options struct {
	// NodeAttribute is the resource attribute that names the node. Where it is empty, or a
	// resource does not have it, the first that is there names the node: host.name,
	// k8s.pod.name, service.instance.id. The last resort is service.name, with a warning.
	NodeAttribute string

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
}

// Point is a point of one stream, as OpenTelemetry identifies it.
type Point = intake.Point

// Decode returns the accepted points of an export request in order, and an answer that
// holds the refusals of all others. An error rejects the whole request permanently. It
// wraps intake.ErrTooLarge if decoding would take more than intake.MaxDecodedBytes.
func Decode(body []byte, f Format, o Options) ([]Point, *Answer, error) {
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
	return d.points, d.answer, nil
}

// maxKeyBytes bounds the total size of the stream keys of a request. Each key repeats
// its resource, scope and metric name, which the request contains only once.
const maxKeyBytes = 256 << 20

// decoder collects the points of a request.
type decoder struct {
	options Options
	points  []Point
	answer  *Answer

	memory   intake.Estimate
	keyBytes int
	err      error // set once a limit is exceeded; no points are added after that

	// Of the resource at hand.
	node        string
	nodeRefused *intake.Refusal // why its points are refused, nil if they are not
	nodeWarning *intake.Refusal // what to say of each of its points, or nil
	language    string          // of the SDK
	process     key
}

func (d *decoder) resource(r *metrics.ResourceMetrics) {
	attributes := r.GetResource().GetAttributes()
	d.language = textOf(attributes, "telemetry.sdk.language")
	d.node, d.nodeWarning, d.nodeRefused = nodeOf(attributes, d.options.NodeAttribute)
	var process key
	process.text(keyVersion)
	process.text(d.node)
	for _, name := range processAttributes {
		process.text(textOf(attributes, name))
	}
	d.process = process
	for _, s := range r.ScopeMetrics {
		scope := d.copyKey(process)
		scope.text(s.GetScope().GetName())
		scope.text(s.GetScope().GetVersion())
		scope.attributes(s.GetScope().GetAttributes())
		for _, m := range s.Metrics {
			d.metric(m, d.copyKey(scope))
		}
	}
}

// metric takes the points of a metric. The key holds the scope so far.
func (d *decoder) metric(m *metrics.Metric, k key) {
	k.text(m.Name)
	k.text(m.Unit)
	switch data := m.Data.(type) {
	case *metrics.Metric_ExponentialHistogram:
		temporality := data.ExponentialHistogram.GetAggregationTemporality()
		k.text("histogram " + temporality.String())
		for _, p := range data.ExponentialHistogram.GetDataPoints() {
			if !recorded(p.Flags) {
				continue
			}
			point, why := histogramPoint(p, temporality)
			d.add(m.Name, p.Attributes, k, point, why)
		}
	case *metrics.Metric_Gauge:
		k.text("gauge")
		d.values(m.Name, data.Gauge.GetDataPoints(), k, reading)
	case *metrics.Metric_Sum:
		k.text("sum " + data.Sum.GetAggregationTemporality().String())
		d.values(m.Name, data.Sum.GetDataPoints(), k, sumKind(data.Sum))
	case *metrics.Metric_Histogram:
		d.answer.refuse(m.Name, uint64(len(data.Histogram.GetDataPoints())), explicitBuckets(d.language))
	case *metrics.Metric_Summary:
		d.answer.refuse(m.Name, uint64(len(data.Summary.GetDataPoints())), errSummary)
	}
}

// values takes points of single values, if asked for.
func (d *decoder) values(name string, points []*metrics.NumberDataPoint, k key, kind valueKind) {
	if !d.options.Values {
		d.answer.Ignored += uint64(len(points))
		return
	}
	for _, p := range points {
		if !recorded(p.Flags) {
			continue
		}
		point, why := valuePoint(p, kind)
		d.add(name, p.Attributes, k, point, why)
	}
}

// add takes a point, or refuses it for a reason that is found by now or here.
func (d *decoder) add(name string, attributes attributes, k key, p stream.Point, why *intake.Refusal) {
	if k = d.copyKey(k); d.err != nil {
		return
	}
	if why == nil {
		why = d.nodeRefused
	}
	var m window.Metric
	if why == nil {
		m, why = metricOf(name, attributes)
	}
	if why != nil {
		d.answer.refuse(name, 1, why)
		return
	}
	if d.nodeWarning != nil {
		d.answer.warn(name, 1, d.nodeWarning)
	}
	k.attributes(attributes)
	d.points = append(d.points, Point{Metric: m, Node: d.node, Stream: intake.StreamKey(d.process, k), Point: p})
	d.err = d.memory.AddPoint(&d.points[len(d.points)-1])
}

// copyKey returns a copy of k to extend, or nil beyond maxKeyBytes.
func (d *decoder) copyKey(k key) key {
	if d.keyBytes+len(k) > maxKeyBytes {
		d.err = intake.ErrTooLarge
		return nil
	}
	d.keyBytes += len(k)
	return slices.Clone(k)
}

// recorded tells whether a point has a value. One without says that its stream has ended.
func recorded(flags uint32) bool {
	return flags&uint32(metrics.DataPointFlags_DATA_POINT_FLAGS_NO_RECORDED_VALUE_MASK) == 0
}
