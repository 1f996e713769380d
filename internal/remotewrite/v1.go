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

// readLabel reads a label:
//
//	message Label { string name = 1; string value = 2; }
func readLabel(b []byte) (l label, err error) {
	// Labels are most of a request, and nearly all have just these two short fields.
	if name, rest, ok := cutShortField(b, 1); ok {
		if value, rest, ok := cutShortField(rest, 2); ok && len(rest) == 0 {
			return label{textOf(name), textOf(value)}, nil
		}
	}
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
