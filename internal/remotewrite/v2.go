package remotewrite

import (
	"errors"
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/intake"
)

// symbolBytes is the memory of a symbol without its text, with room for the table to grow.
const symbolBytes = 64

// DecodeV2 is DecodeV1 for remote write 2.0, whose series refer to a table of strings.
//
//	message Request { repeated string symbols = 4; repeated TimeSeries timeseries = 5; }
func DecodeV2(request []byte, o Options) (*Request, error) {
	return decode(o, func(d *decoder) error {
		r := readerV2{decoder: d}
		// Protobuf allows the symbols to follow the series.
		if err := eachField(request, r.readSymbol); err != nil {
			return err
		}
		return eachField(request, func(f field) error {
			if f.is(5, protowire.BytesType) {
				return r.readSeries(f.bytes)
			}
			return nil
		})
	})
}

type readerV2 struct {
	*decoder
	symbols []string
	refs    []uint64 // of the current series
}

func (r *readerV2) readSymbol(f field) error {
	switch {
	case f.is(1, protowire.BytesType):
		return errors.New("the body is of remote write 1.0, but Content-Type names 2.0")
	case !f.is(4, protowire.BytesType):
		return nil
	case len(r.symbols) == 0 && len(f.bytes) > 0:
		return errors.New("the first symbol is not empty")
	}
	r.symbols = append(r.symbols, textOf(f.bytes))
	return r.memory.Add(symbolBytes)
}

// readSeries reads a series. Field 6 is from the first drafts of the specification, which
// had no start in samples and histograms.
//
//	message TimeSeries {
//	  repeated uint32 labels_refs = 1; // names and values in turns
//	  repeated Sample samples = 2;
//	  repeated Histogram histograms = 3;
//	  repeated Exemplar exemplars = 4;
//	  Metadata metadata = 5;
//	  int64 created_timestamp = 6;
//	}
func (r *readerV2) readSeries(b []byte) error {
	r.beginSeries()
	r.refs = r.refs[:0]
	if err := eachField(b, func(f field) error {
		switch {
		case f.number == 1:
			return r.addRefs(f)
		case f.is(2, protowire.BytesType):
			return r.addSample(f.bytes)
		case f.is(3, protowire.BytesType):
			return r.addHistogram(f.bytes)
		case f.is(4, protowire.BytesType):
			r.addExemplar()
		case f.is(5, protowire.BytesType):
			return r.readMetadata(f.bytes)
		case f.is(6, protowire.VarintType):
			r.current.startMs = int64(f.bits)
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

func (r *readerV2) addRefs(f field) (err error) {
	if len(r.refs)+max(1, intake.CountVarints(f.bytes)) > 2*maxLabels {
		return fmt.Errorf("a series has more than %d labels", maxLabels)
	}
	r.refs, err = f.appendVarints(r.refs)
	return err
}

func (r *readerV2) resolveLabels() error {
	if len(r.refs)%2 != 0 {
		return errors.New("a series has an odd number of label references")
	}
	for i := 0; i < len(r.refs); i += 2 {
		name, value := r.refs[i], r.refs[i+1]
		if last := max(name, value); last >= uint64(len(r.symbols)) {
			return fmt.Errorf("a label refers to symbol %d, but there are only %d", last, len(r.symbols))
		}
		r.current.labels = append(r.current.labels, label{r.symbols[name], r.symbols[value]})
	}
	return nil
}

// readMetadata reads the type of a series. Help and unit are not stored: a unit as a label
// would give a series another identity than it has in version 1.0.
//
//	message Metadata { MetricType type = 1; uint32 help_ref = 3; uint32 unit_ref = 4; }
func (r *readerV2) readMetadata(b []byte) error {
	return eachField(b, func(f field) error {
		if f.is(1, protowire.VarintType) {
			r.current.kind = metricType(f.bits)
		}
		return nil
	})
}
