package remotewrite

import (
	"errors"
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/base/wire"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

// symbolBytes is the memory charged for each entry of the symbol table, excluding its text and
// including spare capacity.
const symbolBytes = 64

// DecodeV2 decodes a remote write 2.0 request, whose series refer to a table of strings. An error
// rejects the whole request, and a retry would fail again.
//
//	message Request { repeated string symbols = 4; repeated TimeSeries timeseries = 5; }
func DecodeV2(request []byte, o Options) (*Request, error) {
	return decodeRequest(o, func(d *decoder) error {
		r := readerV2{decoder: d}
		// Read the symbols in a separate pass, because protobuf allows them to follow the series.
		if err := wire.EachField(request, r.readSymbol); err != nil {
			return err
		}
		return wire.EachField(request, func(f wire.Field) error {
			if f.HasTag(5, protowire.BytesType) {
				return r.readSeries(f.Bytes)
			}
			return nil
		})
	})
}

type readerV2 struct {
	*decoder
	symbols   []string
	labelRefs []uint64 // symbol indexes of the current series' label names and values
}

func (r *readerV2) readSymbol(f wire.Field) error {
	switch {
	case f.HasTag(1, protowire.BytesType):
		return errors.New("the body is a remote write 1.0 request, but Content-Type specifies 2.0")
	case !f.HasTag(4, protowire.BytesType):
		return nil
	case len(r.symbols) == 0 && len(f.Bytes) > 0:
		return errors.New("the first symbol of the symbol table must be the empty string")
	}
	r.symbols = append(r.symbols, unsafeString(f.Bytes))
	return r.memoryEstimate.Add(symbolBytes)
}

// readSeries reads a series. Field 6 comes from early drafts of the specification, which
// had no start time in samples and histograms.
//
//	message TimeSeries {
//	  repeated uint32 labels_refs = 1; // alternating names and values
//	  repeated Sample samples = 2;
//	  repeated Histogram histograms = 3;
//	  repeated Exemplar exemplars = 4;
//	  Metadata metadata = 5;
//	  int64 created_timestamp = 6;
//	}
func (r *readerV2) readSeries(b []byte) error {
	r.beginSeries()
	r.labelRefs = r.labelRefs[:0]
	if err := wire.EachField(b, func(f wire.Field) error {
		switch {
		case f.Number == 1:
			return r.addLabelRefs(f)
		case f.HasTag(2, protowire.BytesType):
			return r.addSample(f.Bytes)
		case f.HasTag(3, protowire.BytesType):
			return r.addHistogram(f.Bytes)
		case f.HasTag(4, protowire.BytesType):
			r.addExemplar()
		case f.HasTag(5, protowire.BytesType):
			return r.readMetadata(f.Bytes)
		case f.HasTag(6, protowire.VarintType):
			r.currentSeries.startMs = int64(f.Varint)
		}
		return nil
	}); err != nil {
		return err
	}
	if err := r.resolveLabels(); err != nil {
		return err
	}
	return r.endSeries()
}

func (r *readerV2) addLabelRefs(f wire.Field) (err error) {
	if len(r.labelRefs)+max(1, intake.CountVarints(f.Bytes)) > 2*maxLabels {
		return fmt.Errorf("a series has more than %d labels", maxLabels)
	}
	r.labelRefs, err = appendVarints(&f, r.labelRefs)
	return err
}

func (r *readerV2) resolveLabels() error {
	if len(r.labelRefs)%2 != 0 {
		return errors.New("a series has an odd number of label references")
	}
	labels := &r.currentSeries.labels
	for i := 0; i < len(r.labelRefs); i += 2 {
		name, value := r.labelRefs[i], r.labelRefs[i+1]
		if last := max(name, value); last >= uint64(len(r.symbols)) {
			return fmt.Errorf("a label refers to symbol %d, but there are only %d", last, len(r.symbols))
		}
		labels.decoded = append(labels.decoded, label{r.symbols[name], r.symbols[value]})
	}
	return nil
}

// readMetadata reads the type of a series. Help and unit are not stored. A unit label would give
// the series a different identity than it has in remote write 1.0.
//
//	message Metadata { MetricType type = 1; uint32 help_ref = 3; uint32 unit_ref = 4; }
func (r *readerV2) readMetadata(b []byte) error {
	return wire.EachField(b, func(f wire.Field) error {
		if f.HasTag(1, protowire.VarintType) {
			r.currentSeries.metricType = metricType(f.Varint)
		}
		return nil
	})
}
