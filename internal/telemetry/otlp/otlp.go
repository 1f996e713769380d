// Package otlp decodes OpenTelemetry metric exports into the points of metric streams. It also
// builds the response, which lists the rejected points and the settings that would fix them.
//
// Histograms are accepted with exponential or explicit buckets. Summaries are rejected, because
// quantiles cannot be merged. Gauges and sums have one value per point, and are accepted only with
// Options.Values.
//
// The package uses no clock, network or state. Package stream decides which values of a point are
// new.
package otlp

import (
	"cmp"
	"fmt"
	"mime"
	"slices"

	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

// Format is the encoding of requests and responses.
type Format uint8

// The encodings of OTLP. gRPC always uses Protobuf.
const (
	Protobuf Format = iota
	JSON
)

// FormatOf returns the format for a Content-Type, or false if the type is not supported.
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

// Options controls how an export is decoded. The zero value accepts only histograms.
type Options struct {
	// NodeAttribute is the resource attribute that holds the node name. If it is empty or missing
	// from a resource, the first of host.name, k8s.pod.name and service.instance.id is used. The
	// last resort is service.name, with a warning.
	NodeAttribute string

	// ResourceLabels are the resource attributes that become resource labels, besides the
	// service and the unit. They must pass CheckResourceLabels.
	ResourceLabels []string

	// MergeRules name the labels that are left out of the stored metrics.
	MergeRules intake.MergeRules

	// IgnoreRules select the names whose points are dropped.
	IgnoreRules intake.IgnoreRules

	// Values enables the ingestion of gauges and sums, with each point as one value:
	//
	//  - A gauge or a non-monotonic cumulative sum is the current level at the time of the point.
	//    Such points are deduplicated by their timestamp.
	//  - A delta sum is the increase during its interval, and is counted once.
	//  - A monotonic cumulative sum is rejected, because it mostly reflects the age of the
	//    process.
	//
	// If Values is false, these points are skipped and counted in Response.Ignored.
	Values bool

	// Collisions, if not nil, receives the names of metrics and labels, to detect collisions.
	Collisions *intake.Collisions

	// Buffers, if not nil, receives the points of one request. It must be empty.
	Buffers *intake.Buffers
}

// Point is a decoded data point, with its metric, node and stream identity.
type Point = intake.Point

// Decode returns the accepted points of an export request in order, and a response that lists the
// rejected points. An error rejects the whole request permanently. It wraps intake.ErrTooLarge if
// decoding would need more than intake.MaxDecodedBytes.
func Decode(body []byte, f Format, o Options) ([]Point, *Response, error) {
	if o.Buffers == nil {
		o.Buffers = new(intake.Buffers)
	}
	d := decoder{options: o, exportResponse: new(Response)}
	data, err := unmarshal(body, f, &d.memoryEstimate, d.exportResponse)
	if err != nil {
		return nil, nil, fmt.Errorf("read the export request: %w", err)
	}
	for _, r := range data.ResourceMetrics {
		d.decodeResource(r)
		if d.err != nil {
			return nil, nil, fmt.Errorf("read the export request: %w", d.err)
		}
	}
	return o.Buffers.Points(), d.exportResponse, nil
}

// maxKeyBytes bounds the total size of the stream keys of a request. Each key repeats
// its resource, scope and metric name, which the request contains only once.
const maxKeyBytes = 256 << 20

// decoder collects the points of a request.
type decoder struct {
	options        Options
	exportResponse *Response

	memoryEstimate      intake.MemoryEstimate
	totalStreamKeyBytes int
	err                 error // set once a limit is exceeded; no points are added after that

	currentResource resourceInfo
	labelBuffer     intake.Labels

	attributeBuffer identityBytes // serialised attributes of the current point
	// format1KeyHasher computes a stream's LegacyKey, from the identities of the process and the OTLP
	// metric. instrumentHasher is used for its Key, and leaves out the process.
	format1KeyHasher, instrumentHasher sharedPrefixHasher
}

// instrument holds the data shared by all points of one OTLP metric.
type instrument struct {
	name       string
	storedName window.Metric // set at the first rejection
	// shared prefix of the stream identities: process, scope, metric name, unit and type
	identity         identityBytes
	resourceLabels   []window.Label
	mergedLabels     []string
	isIdentityHashed bool // true once identity has been set as the prefix of the decoder's hashers

	isCollisionChecked    bool          // the name has been passed to Options.Collisions
	lastCheckedAttributes attributeList // attributes of the last point that was checked for name collisions
}

func (d *decoder) decodeResource(r *metrics.ResourceMetrics) {
	d.currentResource = newResourceInfo(r.GetResource().GetAttributes(), d.options)
	for _, s := range r.ScopeMetrics {
		scope := d.cloneIdentity(d.currentResource.processIdentity)
		scope.appendString(s.GetScope().GetName())
		scope.appendString(s.GetScope().GetVersion())
		scope.appendAttributes(s.GetScope().GetAttributes())
		for _, m := range s.Metrics {
			d.decodeMetric(m, d.cloneIdentity(scope))
		}
	}
}

// decodeMetric decodes the points of an OTLP metric. The argument scope holds the bytes that
// identify the sending process and its instrumentation scope.
func (d *decoder) decodeMetric(m *metrics.Metric, scope identityBytes) {
	if d.options.IgnoreRules.Match(m.Name) {
		d.ignoreMetric(m)
		return
	}

	in := instrument{name: m.Name, identity: scope, resourceLabels: appendResourceLabel(d.currentResource.labels, "unit", m.Unit)}
	in.mergedLabels = d.options.MergeRules.LabelsOf(m.Name)
	in.identity.appendString(m.Name)
	in.identity.appendString(m.Unit)
	switch data := m.Data.(type) {
	case *metrics.Metric_ExponentialHistogram:
		if ignoreLongTaskTimer(d, &in, data.ExponentialHistogram.GetDataPoints()) {
			return
		}

		temporality := data.ExponentialHistogram.GetAggregationTemporality()
		in.identity.appendString(histogramTypeName(temporality))
		for _, p := range data.ExponentialHistogram.GetDataPoints() {
			point, rejection := convertExponentialPoint(p, temporality, d.options.Buffers)
			point.CoarseClock = d.currentResource.allowsZeroDuration(p.Count)
			d.addPoint(&in, p.Attributes, p.Flags, point, rejection)
		}
	case *metrics.Metric_Histogram:
		if ignoreLongTaskTimer(d, &in, data.Histogram.GetDataPoints()) {
			return
		}

		temporality := data.Histogram.GetAggregationTemporality()
		in.identity.appendString(histogramTypeName(temporality))
		for _, p := range data.Histogram.GetDataPoints() {
			point, rejection := convertExplicitPoint(p, temporality)
			point.CoarseClock = d.currentResource.allowsZeroDuration(p.Count)
			d.addPoint(&in, p.Attributes, p.Flags, point, rejection)
		}
	case *metrics.Metric_Gauge:
		in.identity.appendString("gauge")
		d.decodeNumberPoints(&in, data.Gauge.GetDataPoints(), kindCurrentLevel)
	case *metrics.Metric_Sum:
		in.identity.appendString("sum " + data.Sum.GetAggregationTemporality().String())
		d.decodeNumberPoints(&in, data.Sum.GetDataPoints(), valueKindOfSum(data.Sum))
	case *metrics.Metric_Summary:
		for _, p := range data.Summary.GetDataPoints() {
			d.reject(&in, int64(p.TimeUnixNano), errSummary)
		}
	case nil:
		d.exportResponse.addWarning(m.Name, 0, warnNoData)
	}
}

// histogramTypeName returns the part of a stream key that names the histogram's type. Exponential
// and explicit buckets get the same name. A stream therefore continues when a Collector starts or
// stops converting between the two.
func histogramTypeName(t metrics.AggregationTemporality) string { return "histogram " + t.String() }

// decodeNumberPoints decodes the points of a gauge or sum, or counts them as ignored unless
// Options.Values is set.
func (d *decoder) decodeNumberPoints(in *instrument, points []*metrics.NumberDataPoint, kind valueKind) {
	if !d.options.Values {
		d.exportResponse.Ignored += uint64(len(points))
		return
	}
	for _, p := range points {
		point, rejection := convertNumberPoint(p, kind)
		d.addPoint(in, p.Attributes, p.Flags, point, rejection)
	}
}

// addPoint adds a point to the request's accepted points. It records a rejection instead if
// rejection is not nil, or if the node or labels are invalid. An invalid end marker is dropped
// silently, because it has no values to lose.
func (d *decoder) addPoint(in *instrument, attributes attributeList, flags uint32, p stream.Point, rejection *intake.Rejection) {
	if !d.chargeStreamKeyBytes(in.identity) || d.err != nil {
		return
	}
	r := &d.currentResource
	rejection = cmp.Or(rejection, r.nodeRejection)
	var m window.Metric
	if rejection == nil {
		m, rejection = d.metricOf(in, attributes)
	}
	switch {
	case rejection != nil && !hasRecordedValue(flags):
		return
	case rejection != nil:
		d.reject(in, p.At, rejection)
		return
	case r.nodeWarning != nil && !p.End:
		d.exportResponse.addWarning(in.name, 1, r.nodeWarning)
	}
	d.checkNameCollisions(in, m, attributes)
	point := Point{Metric: m, Node: r.node, Stream: d.streamIdentity(in, attributes, p), Point: p}
	d.options.Buffers.Add(&point)
	d.err = d.memoryEstimate.AddPoint(&point)
}

// reject records the rejection of an instrument's point with the given timestamp.
func (d *decoder) reject(in *instrument, at int64, rejection *intake.Rejection) {
	in.storedName = intake.MetricOrName(in.storedName, in.name)
	d.exportResponse.rejectPoint(in.name, outcome.Point{Metric: in.storedName, Node: d.currentResource.node, At: max(0, at)}, rejection)
}

// cloneIdentity returns a copy of k that the caller may append to, or nil if the request has
// exceeded maxKeyBytes.
func (d *decoder) cloneIdentity(k identityBytes) identityBytes {
	if !d.chargeStreamKeyBytes(k) {
		return nil
	}
	return slices.Clone(k)
}

// chargeStreamKeyBytes adds the size of k to the request's total, and reports whether the total is
// within maxKeyBytes.
func (d *decoder) chargeStreamKeyBytes(k identityBytes) bool {
	if d.totalStreamKeyBytes+len(k) > maxKeyBytes {
		d.err = intake.ErrTooLarge
		return false
	}
	d.totalStreamKeyBytes += len(k)
	return true
}

// hasRecordedValue reports whether a point's flags allow a value. A point without a value marks the
// end of its stream.
func hasRecordedValue(flags uint32) bool {
	return flags&uint32(metrics.DataPointFlags_DATA_POINT_FLAGS_NO_RECORDED_VALUE_MASK) == 0
}
