package remotewrite

import (
	"errors"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/base/wire"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

// DecodeV1 decodes a remote write 1.0 request. An error rejects the whole request, and a retry
// would fail again.
//
//	message WriteRequest { repeated TimeSeries timeseries = 1; repeated MetricMetadata metadata = 3; }
func DecodeV1(request []byte, o Options) (*Request, error) {
	return decodeRequest(o, func(d *decoder) error {
		return wire.EachField(request, func(f wire.Field) error {
			switch {
			case f.HasTag(1, protowire.BytesType):
				return d.readSeriesV1(f.Bytes)
			case f.HasTag(3, protowire.BytesType):
				return d.readMetadataV1(f.Bytes)
			case f.HasTag(5, protowire.BytesType):
				return errors.New("the body is a remote write 2.0 request, but Content-Type lacks proto=io.prometheus.write.v2.Request")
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
	labels := &d.currentSeries.labels
	if err := wire.EachField(labels.scan(b), func(f wire.Field) error {
		switch {
		case f.HasTag(1, protowire.BytesType) && len(labels.all()) < maxLabels:
			l, err := readLabel(f.Bytes)
			labels.decoded = append(labels.decoded, l)
			return err
		case f.HasTag(2, protowire.BytesType):
			return d.addSample(f.Bytes)
		case f.HasTag(3, protowire.BytesType):
			d.addExemplar()
		case f.HasTag(4, protowire.BytesType):
			return d.addHistogram(f.Bytes)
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
	err = wire.EachField(b, func(f wire.Field) error {
		switch {
		case f.HasTag(1, protowire.BytesType):
			l.name = unsafeString(f.Bytes)
		case f.HasTag(2, protowire.BytesType):
			l.value = unsafeString(f.Bytes)
		}
		return nil
	})
	return l, err
}

// readMetadataV1 records the name of a gauge histogram, which cannot be recognised from its bucket
// series:
//
//	message MetricMetadata { MetricType type = 1; string metric_family_name = 2; }
func (d *decoder) readMetadataV1(b []byte) error {
	var kind metricType
	var name []byte
	err := wire.EachField(b, func(f wire.Field) error {
		switch {
		case f.HasTag(1, protowire.VarintType):
			kind = metricType(f.Varint)
		case f.HasTag(2, protowire.BytesType):
			name = f.Bytes
		}
		return nil
	})
	d.request.Report.countIgnored(Metadata, 1)
	if kind == gaugeHistogramType && !d.options.IgnoreClassic {
		if m, err := intake.Metric(string(name), nil); err == nil {
			d.request.Classic.GaugeNames = append(d.request.Classic.GaugeNames, m.Name())
		}
	}
	return err
}
