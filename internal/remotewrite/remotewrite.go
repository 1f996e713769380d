// Package remotewrite reads what Prometheus sends by remote write 1.0: it turns the native
// histograms of a request into points of streams, and collects a report of what was not
// taken, and why.
//
// Native histograms are taken as they are, for their buckets are those of a sketch.
// Everything else that Prometheus sends, like gauges and classic histograms, is ignored and
// only counted.
//
// The package is pure: no clock, no network, no state. Which values a point adds to those
// counted before, package stream says.
package remotewrite

import (
	"fmt"

	"github.com/klauspost/compress/snappy"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
)

// Options say how series are read. The zero value has the default of each.
type Options struct {
	// ReplicaLabels tell the replicas of one Prometheus apart, and are no part of a series.
	// Nil is __replica__ and prometheus_replica.
	ReplicaLabels []string

	// NodeLabel names the node. Empty is instance.
	NodeLabel string
}

// DefaultReplicaLabels are those that Options.ReplicaLabels has by default.
func DefaultReplicaLabels() []string { return []string{"__replica__", "prometheus_replica"} }

// DefaultNodeLabel is the Options.NodeLabel by default.
const DefaultNodeLabel = "instance"

const (
	// maxHistograms bounds a request. Prometheus sends at most 2,000 by default.
	maxHistograms = 50_000

	// maxLabels bounds the labels of a series that are read.
	maxLabels = 1000
)

// Unfold returns the request in a body, which Prometheus compresses by snappy in the block
// format. It allocates nothing for a body that would be longer than limit.
func Unfold(body []byte, limit int) ([]byte, error) {
	n, err := snappy.DecodedLen(body)
	if err != nil {
		return nil, fmt.Errorf("unfold the write request: %w", err)
	}
	if n > limit {
		return nil, intake.ErrTooLarge
	}
	b, err := snappy.Decode(nil, body)
	if err != nil {
		return nil, fmt.Errorf("unfold the write request: %w", err)
	}
	return b, nil
}

// Decode reads a request and returns the points taken, in their order, and a report that
// holds the refusals of others. An error means that the request as a whole cannot be read,
// and that sending it again does not help.
//
//	message WriteRequest { repeated TimeSeries timeseries = 1; repeated MetricMetadata metadata = 3; }
//	message TimeSeries {
//	  repeated Label labels = 1;
//	  repeated Sample samples = 2;
//	  repeated Exemplar exemplars = 3;
//	  repeated Histogram histograms = 4;
//	}
func Decode(request []byte, o Options) ([]intake.Point, *Report, error) {
	if o.ReplicaLabels == nil {
		o.ReplicaLabels = DefaultReplicaLabels()
	}
	if o.NodeLabel == "" {
		o.NodeLabel = DefaultNodeLabel
	}
	d := decoder{options: o, report: new(Report)}
	if err := eachField(request, func(f field) error {
		switch {
		case f.is(1, protowire.BytesType):
			return d.timeSeries(f.bytes)
		case f.is(3, protowire.BytesType):
			d.report.ignore(Metadata)
		}
		return nil
	}); err != nil {
		return nil, nil, fmt.Errorf("read the write request: %w", err)
	}
	return d.points, d.report, nil
}

// decoder collects the points of a request.
type decoder struct {
	options    Options
	points     []intake.Point
	report     *Report
	labels     []label  // of the series at hand
	histograms [][]byte // likewise
	endedMs    int64    // likewise: time of the newest stale marker, or 0

	histogramCount int // so far
	memory         intake.Estimate
}

func (d *decoder) timeSeries(b []byte) error {
	d.labels, d.histograms, d.endedMs = d.labels[:0], d.histograms[:0], 0
	if err := eachField(b, func(f field) error {
		switch {
		case f.is(1, protowire.BytesType) && len(d.labels) < maxLabels:
			l, err := readLabel(f.bytes)
			d.labels = append(d.labels, l)
			return err
		case f.is(2, protowire.BytesType):
			timestamp, stale, err := readSample(f.bytes)
			if stale {
				d.endedMs = max(d.endedMs, timestamp)
			} else {
				d.report.ignore(Samples)
			}
			return err
		case f.is(3, protowire.BytesType):
			d.report.ignore(Exemplars)
		case f.is(4, protowire.BytesType):
			if d.histogramCount++; d.histogramCount > maxHistograms {
				return intake.ErrTooLarge
			}
			d.histograms = append(d.histograms, f.bytes)
		}
		return nil
	}); err != nil || len(d.histograms) == 0 && d.endedMs == 0 {
		return err
	}
	return d.series()
}

// series takes the histograms and the stale marker of the series at hand. Prometheus ends
// a histogram by either type of sample, and sends the same marker for gauges and counters.
func (d *decoder) series() error {
	s, seriesRefused := seriesOf(d.labels, d.options)
	for _, b := range d.histograms {
		h, err := readHistogram(b)
		if err != nil {
			return err
		}
		if err := d.memory.Add(int64(len(h.negative.deltas)+len(h.positive.deltas)) * intake.BucketBytes); err != nil {
			return err
		}
		if h.isStale() {
			d.endedMs = max(d.endedMs, h.timestamp)
			continue
		}
		if kind, ok := h.ignored(); ok {
			d.report.ignore(kind)
			continue
		}
		point, why := h.point()
		if seriesRefused != nil {
			why = seriesRefused
		}
		if why != nil {
			d.report.refuse(nameOf(d.labels), why)
			continue
		}
		if err := d.add(&s, point); err != nil {
			return err
		}
	}
	if at := pointTime(d.endedMs); at != 0 && seriesRefused == nil {
		return d.add(&s, stream.Point{At: at, Cumulative: true, End: true})
	}
	return nil
}

func (d *decoder) add(s *series, p stream.Point) error {
	p.Replica = s.replica
	d.points = append(d.points, intake.Point{Metric: s.metric, Node: s.node, Stream: s.identity, Point: p})
	return d.memory.AddPoint(&d.points[len(d.points)-1])
}
