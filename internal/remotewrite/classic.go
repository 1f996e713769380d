package remotewrite

import (
	"math"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/assembly"
	"github.com/distributed-median-tracker/dmt/internal/intake"
)

// A classic histogram x is sent as the series x_bucket{le="..."}, x_sum and x_count. Without the
// suffix and the le label, they have the same labels as the native histogram x, so both forms
// belong to one stream. x_count is ignored, because it repeats the +Inf bucket.

const (
	edgeLabel = "le"

	// maxEdgeTextBytes limits the length of an le label that is parsed. A float64 written out in
	// full has fewer than 400 digits.
	maxEdgeTextBytes = 512
)

// classicSeries caches the identity of one classic histogram, or the reason for rejecting it, for
// all its series in a request.
type classicSeries struct {
	assembly.Series
	name      string
	rejection *intake.Rejection
}

func (d *decoder) acceptsClassic() bool { return !d.options.IgnoreClassic && !d.options.Flat }

// addClassicSamples adds the samples of the current series to Request.Classic if they may belong to
// a classic histogram, and otherwise counts them as ignored. It reports whether the series is a
// histogram bucket.
func (d *decoder) addClassicSamples() (isBucket bool, err error) {
	t := &d.currentSeries
	name, part, ok := t.parseClassicSeriesName()
	if !ok || !d.acceptsClassic() || len(t.samples) == 0 {
		d.ignoreSamples(Samples)
		return false, nil
	}
	isBucket = part.Part == assembly.Bucket
	if t.metricType == gaugeHistogramType {
		d.ignoreSamples(GaugeHistograms)
		return isBucket, nil
	}
	s, err := d.classicSeriesOf(name)
	if err != nil {
		return false, err
	}
	// Ignore the result of a recording rule. By convention, only such results have a colon in their
	// name.
	if s.Node == "" && strings.Contains(name, ":") {
		d.ignoreSamples(ComputedHistograms)
		return isBucket, nil
	}
	part.Series = &s.Series
	for _, v := range t.samples {
		part.Value, part.Stale, part.At = v.value, isStale(v.value), timestampToNanos(v.timestampMs)
		part.Start = d.startTime(v.startMs, part.At)
		switch {
		case s.rejection != nil:
			d.request.Report.rejectSample(&part, s.name, s.rejection)
		case part.At == 0:
			d.request.Report.rejectSample(&part, s.name, errTime)
		default:
			d.request.Classic.Samples = intake.Append(d.request.Classic.Samples, part)
		}
	}
	return isBucket, nil
}

// ignoreSamples counts the samples of the current series as ignored, except for stale markers.
func (d *decoder) ignoreSamples(kind Kind) {
	for _, s := range d.currentSeries.samples {
		if !isStale(s.value) {
			d.request.Report.countIgnored(kind, 1)
		}
	}
}

// parseClassicSeriesName returns the name of the classic histogram that t may belong to, and a
// sample with only Part and Edge set.
func (t *timeSeries) parseClassicSeriesName() (name string, s assembly.Sample, ok bool) {
	if t.metricType == gaugeType || t.metricType == summaryType {
		return "", s, false
	}
	full, le := metricNameOf(t.labels), labelValueOf(t.labels, edgeLabel)
	if name, ok = strings.CutSuffix(full, "_bucket"); ok {
		s.Edge, ok = parseEdge(le)
		return name, s, ok
	}
	if name, ok = strings.CutSuffix(full, "_sum"); ok {
		s.Part = assembly.Sum
	} else if name, ok = strings.CutSuffix(full, "_gcount"); ok {
		s.Part = assembly.GaugeMark
	}
	return name, s, ok && le == ""
}

// parseEdge parses the value of an le label. Exporters may write the same edge as 1, 1.0 or 1e0.
func parseEdge(text string) (float64, bool) {
	if len(text) > maxEdgeTextBytes {
		return 0, false
	}
	edge, err := strconv.ParseFloat(text, 64)
	return edge, err == nil && edge > math.Inf(-1)
}

// classicSeriesOf returns the classic histogram that the current series belongs to. The result is
// cached for the histogram's other series in the request.
func (d *decoder) classicSeriesOf(name string) (*classicSeries, error) {
	labels := d.currentSeries.labels
	if err := d.memoryEstimate.Add(labelBytes(labels)); err != nil {
		return nil, err
	}
	d.keyBuffer = appendLengthPrefixed(d.keyBuffer[:0], name)
	for _, l := range labels {
		if l.name != nameLabel && l.name != edgeLabel {
			d.keyBuffer = appendLengthPrefixed(appendLengthPrefixed(d.keyBuffer, l.name), l.value)
		}
	}
	if s := d.classicByLabels[string(d.keyBuffer)]; s != nil {
		return s, nil
	}
	d.labelBuffer = append(d.labelBuffer[:0], label{nameLabel, name})
	for _, l := range labels {
		if l.name != nameLabel && l.name != edgeLabel {
			d.labelBuffer = append(d.labelBuffer, l)
		}
	}
	s := &classicSeries{name: name}
	s.Series, s.rejection = d.seriesIdentifier.identify(d.labelBuffer, &d.options)
	d.classicByLabels[string(d.keyBuffer)] = s
	return s, d.memoryEstimate.AddPoint(&intake.Point{Metric: s.Metric})
}
