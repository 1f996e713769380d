// Package remotewrite decodes the requests of Prometheus' remote write 1.0 and 2.0. It turns
// native histograms into points of streams, passes the series of classic histograms on to
// package assembly, and reports what was ignored or refused.
//
// The package has no clock, network or state. Package stream decides which values a point
// adds to those counted before.
package remotewrite

import (
	"cmp"
	"fmt"

	"github.com/klauspost/compress/snappy"

	"github.com/distributed-median-tracker/dmt/internal/assembly"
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

	// IgnoreClassic ignores the series of classic histograms.
	IgnoreClassic bool

	// Flat ignores classic histograms, custom buckets and start times, which a cluster below
	// storage.ClusterFormat3 cannot store.
	Flat bool

	// Collisions, if not nil, observes the names of metrics and labels.
	Collisions *intake.Collisions

	// Buffers, if not nil, receives the points of one request. It must be empty.
	Buffers *intake.Buffers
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

// SampleBytes estimates the memory of a sample until it is committed.
const SampleBytes = 128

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

// Request is a decoded request. It shares no memory with the encoded one.
type Request struct {
	// Points are the native histograms and the stale markers, in their order.
	Points []intake.Point
	// Classic holds the samples that may belong to classic histograms.
	Classic assembly.Input
	// Report holds the refusals of other histograms.
	Report *Report
}

// decoder collects a Request from the series of either version.
type decoder struct {
	options Options
	request Request
	current timeSeries
	classic map[string]*classicSeries // by the labels of the histogram
	series  seriesReader

	// Scratch space.
	key       []byte  // of classic
	labels    []label // of a classic histogram
	histogram histogram

	histogramCount int
	memory         intake.Estimate
}

// timeSeries is one series of a request.
type timeSeries struct {
	labels     []label
	samples    []sample
	histograms [][]byte
	kind       metricType // 2.0 only
	startMs    int64      // 2.0 only: applies to samples and histograms without their own
}

// metricType is the type in the metadata of both versions.
type metricType uint64

const (
	gaugeType          metricType = 2
	gaugeHistogramType metricType = 4
	summaryType        metricType = 5
)

// decode runs the reader of one version.
func decode(o Options, read func(*decoder) error) (*Request, error) {
	if o.ReplicaLabels == nil {
		o.ReplicaLabels = DefaultReplicaLabels()
	}
	if o.NodeLabel == "" {
		o.NodeLabel = DefaultNodeLabel
	}
	if o.Buffers == nil {
		o.Buffers = new(intake.Buffers)
	}
	d := &decoder{options: o, request: Request{Report: new(Report)}, classic: make(map[string]*classicSeries)}
	if err := read(d); err != nil {
		return nil, fmt.Errorf("read the write request: %w", err)
	}
	d.request.Points = o.Buffers.Points()
	return &d.request, nil
}

// beginSeries empties the current series, and keeps its buffers.
func (d *decoder) beginSeries() {
	t := &d.current
	*t = timeSeries{labels: t.labels[:0], samples: t.samples[:0], histograms: t.histograms[:0]}
}

func (d *decoder) addSample(b []byte) error {
	s, err := readSample(b)
	if err != nil {
		return err
	}
	d.current.samples = append(d.current.samples, s)
	d.request.Report.Written.Samples++
	return d.memory.Add(SampleBytes)
}

func (d *decoder) addHistogram(b []byte) error {
	if d.histogramCount++; d.histogramCount > maxHistograms {
		return intake.ErrTooLarge
	}
	d.current.histograms = append(d.current.histograms, b)
	d.request.Report.Written.Histograms++
	return nil
}

func (d *decoder) addExemplar() {
	d.request.Report.ignore(Exemplars, 1)
	d.request.Report.Written.Exemplars++
}

// endSeries converts the current series.
func (d *decoder) endSeries() error {
	isBucket, err := d.classicSamples()
	if err != nil {
		return err
	}
	// Prometheus ends a native histogram by either type of sample, and sends the same marker
	// for gauges and counters.
	var endedMs int64
	for _, s := range d.current.samples {
		if isStale(s.value) && !isBucket {
			endedMs = max(endedMs, s.timestamp)
		}
	}
	if len(d.current.histograms) == 0 && endedMs == 0 {
		return nil
	}
	return d.nativeHistograms(endedMs)
}

// nativeHistograms converts the histograms of the current series, and its newest stale marker.
func (d *decoder) nativeHistograms(endedMs int64) error {
	t, report := &d.current, d.request.Report
	if err := d.memory.Add(labelBytes(t.labels)); err != nil {
		return err
	}
	s, seriesRefused := d.series.read(t.labels, &d.options)
	for _, b := range t.histograms {
		h := &d.histogram
		if err := h.read(b); err != nil {
			return err
		}
		if err := d.memory.Add(int64(h.buckets()) * intake.BucketBytes); err != nil {
			return err
		}
		if isStale(h.sum) {
			endedMs = max(endedMs, h.timestamp)
			continue
		}
		if kind, ok := d.ignoresHistogram(h, &s); ok {
			report.ignore(kind, 1)
			continue
		}
		point, why := h.point(d.options.Buffers)
		if why = cmp.Or(seriesRefused, why); why != nil {
			report.Written.Histograms--
			report.refuse(nameOf(t.labels), why)
			continue
		}
		point.Start = d.startTime(h.startMs, point.At)
		if err := d.addPoint(&s, point); err != nil {
			return err
		}
	}
	if at := pointTime(endedMs); at != 0 && seriesRefused == nil {
		return d.addPoint(&s, stream.Point{At: at, Cumulative: true, End: true})
	}
	return nil
}

// ignoresHistogram returns the kind of a histogram that does not count the values of a process.
func (d *decoder) ignoresHistogram(h *histogram, s *assembly.Series) (Kind, bool) {
	switch {
	case h.hint == gaugeHint || d.current.kind == gaugeHistogramType:
		return GaugeHistograms, true
	case h.fractional || h.floats && s.Node == "":
		return ComputedHistograms, true
	case h.schema == customBuckets && d.options.Flat:
		return CustomBuckets, true
	}
	return 0, false
}

// startTime returns the start of a point at time at, or 0 if it is unknown. The start is
// from the clock of the target, which may be ahead of that of Prometheus.
func (d *decoder) startTime(ownMs, at int64) int64 {
	if start := pointTime(cmp.Or(ownMs, d.current.startMs)); start < at && !d.options.Flat {
		return start
	}
	return 0
}

func (d *decoder) addPoint(s *assembly.Series, p stream.Point) error {
	p.Replica = s.Replica
	point := intake.Point{Metric: s.Metric, Node: s.Node, Stream: s.Stream, Point: p}
	d.options.Buffers.Add(&point)
	return d.memory.AddPoint(&point)
}
