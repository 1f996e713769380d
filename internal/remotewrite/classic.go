package remotewrite

import (
	"math"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/assembly"
	"github.com/distributed-median-tracker/dmt/internal/intake"
)

// A classic histogram x is sent as the series x_bucket{le="..."}, x_sum and x_count. Without
// the suffix and le, their labels are those of the native histogram x, so both forms are
// one stream. x_count is not read, because it repeats the +Inf bucket.

const (
	edgeLabel = "le"

	// maxEdgeText bounds the le label that is parsed. A float64 in full has under 400 digits.
	maxEdgeText = 512
)

// classicSeries is the result of seriesReader.read for the samples of one classic histogram.
type classicSeries struct {
	assembly.Series
	name    string
	refusal *intake.Refusal
}

func (d *decoder) takesClassic() bool { return !d.options.IgnoreClassic && !d.options.Flat }

// classicSamples passes the samples of the current series on if they may be part of a classic
// histogram, and otherwise ignores them. It reports whether they are of a bucket.
func (d *decoder) classicSamples() (isBucket bool, err error) {
	t := &d.current
	name, part, ok := t.classicPart()
	if !ok || !d.takesClassic() || len(t.samples) == 0 {
		d.ignoreSamples(Samples)
		return false, nil
	}
	isBucket = part.Part == assembly.Bucket
	if t.kind == gaugeHistogramType {
		d.ignoreSamples(GaugeHistograms)
		return isBucket, nil
	}
	s, err := d.classicSeriesOf(name)
	if err != nil {
		return false, err
	}
	if s.Node == "" && strings.Contains(name, ":") { // by convention, the name of a recording rule
		d.ignoreSamples(ComputedHistograms)
		return isBucket, nil
	}
	part.Series = &s.Series
	for _, v := range t.samples {
		part.Value, part.Stale, part.At = v.value, isStale(v.value), pointTime(v.timestamp)
		part.Start = d.startTime(v.startMs, part.At)
		switch {
		case s.refusal != nil:
			d.request.Report.refuseSample(&part, s.name, s.refusal)
		case part.At == 0:
			d.request.Report.refuseSample(&part, s.name, errTime)
		default:
			d.request.Classic.Samples = intake.Append(d.request.Classic.Samples, part)
		}
	}
	return isBucket, nil
}

// ignoreSamples counts the samples of the current series, except for stale markers.
func (d *decoder) ignoreSamples(kind Kind) {
	for _, s := range d.current.samples {
		if !isStale(s.value) {
			d.request.Report.ignore(kind, 1)
		}
	}
}

// classicPart returns the name of the histogram that t may belong to, and a sample with the
// part and the edge.
func (t *timeSeries) classicPart() (name string, s assembly.Sample, ok bool) {
	if t.kind == gaugeType || t.kind == summaryType {
		return "", s, false
	}
	full, le := nameOf(t.labels), valueOf(t.labels, edgeLabel)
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

// parseEdge parses the label le. Exporters spell one edge as 1, 1.0 or 1e0.
func parseEdge(text string) (float64, bool) {
	if len(text) > maxEdgeText {
		return 0, false
	}
	edge, err := strconv.ParseFloat(text, 64)
	return edge, err == nil && edge > math.Inf(-1)
}

// classicSeriesOf returns the histogram of the current series. It is computed once for all
// its series in the request.
func (d *decoder) classicSeriesOf(name string) (*classicSeries, error) {
	labels := d.current.labels
	if err := d.memory.Add(labelBytes(labels)); err != nil {
		return nil, err
	}
	d.key = appendText(d.key[:0], name)
	for _, l := range labels {
		if l.name != nameLabel && l.name != edgeLabel {
			d.key = appendText(appendText(d.key, l.name), l.value)
		}
	}
	if s := d.classic[string(d.key)]; s != nil {
		return s, nil
	}
	d.labels = append(d.labels[:0], label{nameLabel, name})
	for _, l := range labels {
		if l.name != nameLabel && l.name != edgeLabel {
			d.labels = append(d.labels, l)
		}
	}
	s := &classicSeries{name: name}
	s.Series, s.refusal = d.series.read(d.labels, &d.options)
	d.classic[string(d.key)] = s
	return s, d.memory.AddPoint(&intake.Point{Metric: s.Metric})
}
