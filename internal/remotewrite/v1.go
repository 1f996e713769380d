package remotewrite

import (
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/intake"
)

// DecodeV1 reads a request of remote write 1.0. An error means that the request as a whole
// cannot be read, and that sending it again does not help.
//
//	message WriteRequest { repeated TimeSeries timeseries = 1; repeated MetricMetadata metadata = 3; }
func DecodeV1(request []byte, o Options) (*Request, error) {
	return decode(o, func(d *decoder) error {
		return eachField(request, func(f field) error {
			switch {
			case f.is(1, protowire.BytesType):
				return d.readSeriesV1(f.bytes)
			case f.is(3, protowire.BytesType):
				return d.readMetadataV1(f.bytes)
			}
			return nil
		})
	})
}

// readSeriesV1 reads a series:
//
//	message TimeSeries {
//	  repeated Label labels = 1;
//	  repeated Sample samples = 2;
//	  repeated Exemplar exemplars = 3;
//	  repeated Histogram histograms = 4;
//	}
func (d *decoder) readSeriesV1(b []byte) error {
	d.beginSeries()
	b = d.readShortLabels(b)
	if err := eachField(b, func(f field) error {
		switch {
		case f.is(1, protowire.BytesType) && len(d.current.labels) < maxLabels:
			l, err := readLabel(f.bytes)
			d.current.labels = append(d.current.labels, l)
			return err
		case f.is(2, protowire.BytesType):
			return d.addSample(f.bytes)
		case f.is(3, protowire.BytesType):
			d.addExemplar()
		case f.is(4, protowire.BytesType):
			return d.addHistogram(f.bytes)
		}
		return nil
	}); err != nil {
		return err
	}
	return d.endSeries()
}

// readShortLabels reads the labels at the start of a series while they are short and have just
// a name and a value, and returns the rest. Such labels are most of a request.
func (d *decoder) readShortLabels(series []byte) []byte {
	t := &d.current
	for len(t.labels) < maxLabels {
		b, rest, isLabel := cutShortField(series, 1)
		name, b, hasName := cutShortField(b, 1)
		value, b, hasValue := cutShortField(b, 2)
		if !isLabel || !hasName || !hasValue || len(b) > 0 {
			break
		}
		t.labels, series = append(t.labels, label{textOf(name), textOf(value)}), rest
	}
	return series
}

// readLabel reads a label:
//
//	message Label { string name = 1; string value = 2; }
func readLabel(b []byte) (l label, err error) {
	err = eachField(b, func(f field) error {
		switch {
		case f.is(1, protowire.BytesType):
			l.name = textOf(f.bytes)
		case f.is(2, protowire.BytesType):
			l.value = textOf(f.bytes)
		}
		return nil
	})
	return l, err
}

// readMetadataV1 notes the name of a gauge histogram, whose series look like those of any other:
//
//	message MetricMetadata { MetricType type = 1; string metric_family_name = 2; }
func (d *decoder) readMetadataV1(b []byte) error {
	var kind metricType
	var name []byte
	err := eachField(b, func(f field) error {
		switch {
		case f.is(1, protowire.VarintType):
			kind = metricType(f.bits)
		case f.is(2, protowire.BytesType):
			name = f.bytes
		}
		return nil
	})
	d.request.Report.ignore(Metadata, 1)
	if kind == gaugeHistogramType && d.takesClassic() {
		if m, err := intake.Metric(string(name), nil); err == nil {
			d.request.Classic.GaugeNames = append(d.request.Classic.GaugeNames, m.Name())
		}
	}
	return err
}
