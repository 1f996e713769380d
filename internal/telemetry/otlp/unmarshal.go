package otlp

import (
	"bytes"
	"cmp"
	"encoding/json/jsontext"
	"errors"
	"fmt"

	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

const (
	// messageBytes is the memory charged for each protobuf message. It is about the size of the
	// largest generated struct, a histogram point.
	messageBytes = 200

	// maxDepth limits the nesting of messages, and so the stack depth. The attributes of an
	// exemplar are at depth 9.
	maxDepth = 100

	// scopeDepth is the depth of ScopeMetrics, the innermost message that holds whole metrics.
	scopeDepth = 3

	// maxPackedFields limits the packed fields of one point, which normally has two. Unmarshal
	// copies the whole list for each field that extends it, which takes quadratic time.
	maxPackedFields = 32
)

// unmarshal decodes a request, after adding its estimated size to memory. It uses MetricsData,
// which has the same fields as ExportMetricsServiceRequest, because importing that type would link
// gRPC. It adds any warning to response.
func unmarshal(body []byte, f Format, memory *intake.MemoryEstimate, response *Response) (*metrics.MetricsData, error) {
	data := new(metrics.MetricsData)
	if f == JSON {
		return data, unmarshalJSON(body, data, memory, response)
	}

	var packedFields int
	if err := estimateDecodedSize(memory, body, data.ProtoReflect().Descriptor(), 1, &packedFields, response); err != nil {
		return nil, err
	}
	if (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(body, data) == nil {
		return data, nil
	}

	data.Reset()
	return data, unmarshalRepairing(body, data.ProtoReflect(), memory)
}

func unmarshalJSON(body []byte, data *metrics.MetricsData, memory *intake.MemoryEstimate, response *Response) error {
	// A brace opens every message, and a comma separates the elements of every list.
	messages, elements := int64(bytes.Count(body, []byte("{"))), int64(bytes.Count(body, []byte(",")))
	if err := memory.Add(messages*messageBytes + elements*intake.BucketBytes); err != nil {
		return err
	}

	if unmarshalValidJSON(body, data, response) == nil {
		return nil
	}

	repaired, err := repairJSON(body, memory)
	if err != nil {
		return err
	}
	return unmarshalValidJSON(repaired, data, response)
}

// unmarshalValidJSON skips unknown fields, as OTLP requires. The response names such a field if it may hold points,
// or if a histogram or the whole export is left empty. If it may hold all points, that is an error.
func unmarshalValidJSON(body []byte, data *metrics.MetricsData, response *Response) error {
	strictErr := protojson.UnmarshalOptions{RecursionLimit: maxDepth}.Unmarshal(body, data)
	if strictErr == nil {
		return nil
	}

	err := protojson.UnmarshalOptions{DiscardUnknown: true, RecursionLimit: maxDepth}.Unmarshal(body, data)
	if err != nil {
		return err
	}

	const pointsPath = "resourceMetrics[].scopeMetrics[].metrics[].TYPE.dataPoints"
	decoder := jsontext.NewDecoder(bytes.NewBuffer(body), jsontext.AllowDuplicateNames(true))
	mayHoldPoints := skipsObjectList(decoder, data.ProtoReflect().Descriptor())
	hasPoints, isAnyEmpty := findPoints(data)
	switch {
	case mayHoldPoints && !hasPoints:
		return fmt.Errorf("its points are not in %s: %w", pointsPath, strictErr)
	case mayHoldPoints:
		response.exportWarning = fmt.Sprintf("skipped any points that are not in %s: %v", pointsPath, strictErr)
		response.outcomes.Add(outcome.Rejection("unknown_field", response.exportWarning), outcome.Point{})
	case isAnyEmpty:
		response.exportWarning = fmt.Sprintf("the export or a histogram is empty, and a field was skipped: %v", strictErr)
	}
	return nil
}

// skipsObjectList reports whether the next value has a list of objects, which is the form of points, under an unknown
// field of a message that encloses points. m describes the value, and is nil under an unknown field. The JSON is valid.
func skipsObjectList(d *jsontext.Decoder, m protoreflect.MessageDescriptor) bool {
	if first, _ := d.ReadToken(); first.Kind() != '{' && first.Kind() != '[' {
		return false
	}

	container, _ := d.StackIndex(d.StackDepth())
	for next := d.PeekKind(); next != '}' && next != ']' && next != 0; next = d.PeekKind() {
		child := m
		if container == '{' {
			name, _ := d.ReadToken()
			if m != nil {
				switch f := cmp.Or(m.Fields().ByJSONName(name.String()), m.Fields().ByTextName(name.String())); {
				case f == nil:
					child = nil
				case f.Message() != nil && f.Message().ParentFile() == m.ParentFile() && f.Name() != "data_points":
					child = f.Message()
				default: // a point, a resource, a scope or a scalar
					_ = d.SkipValue()
					continue
				}
			}
		}
		if m == nil && next == '{' || skipsObjectList(d, child) {
			return true
		}
	}
	_, _ = d.ReadToken()
	return false
}

// findPoints reports whether the export has points, and whether a histogram has none or the export no metrics.
func findPoints(data *metrics.MetricsData) (hasPoints, isAnyEmpty bool) {
	hasMetrics := false
	for _, r := range data.GetResourceMetrics() {
		for _, s := range r.GetScopeMetrics() {
			for _, m := range s.GetMetrics() {
				hasMetrics = true
				points := len(m.GetHistogram().GetDataPoints()) + len(m.GetExponentialHistogram().GetDataPoints()) +
					len(m.GetGauge().GetDataPoints()) + len(m.GetSum().GetDataPoints()) + len(m.GetSummary().GetDataPoints())
				hasPoints = hasPoints || points > 0
				isAnyEmpty = isAnyEmpty || points == 0 && (m.GetHistogram() != nil || m.GetExponentialHistogram() != nil)
			}
		}
	}
	return hasPoints, isAnyEmpty || !hasMetrics
}

// contentOfField returns the content of a length-delimited field that protowire.ConsumeField has validated.
func contentOfField(field []byte) []byte {
	_, _, tagSize := protowire.ConsumeTag(field)
	content, _ := protowire.ConsumeBytes(field[tagSize:])
	return content
}

// estimateDecodedSize estimates the memory that the protobuf message b will need once it is
// decoded, and adds it to the given estimate. d describes the message. *packedFields counts the
// packed repeated fields of the current data point, to enforce maxPackedFields. It reports to response
// any unknown field that may hold metrics, such as the obsolete instrumentation_library_metrics.
func estimateDecodedSize(memory *intake.MemoryEstimate, b []byte, d protoreflect.MessageDescriptor, depth int, packedFields *int, response *Response) error {
	if depth > maxDepth {
		return errors.New("protobuf messages are nested too deeply")
	}
	fields, elements := d.Fields(), 0
	for len(b) > 0 {
		number, wireType, size := protowire.ConsumeField(b)
		if size < 0 {
			return protowire.ParseError(size)
		}
		var content []byte
		if wireType == protowire.BytesType {
			content = contentOfField(b)
		}
		b = b[size:]
		switch f := fields.ByNumber(number); {
		case f == nil && depth <= scopeDepth && len(content) > 0 && response.exportWarning == "":
			response.exportWarning = fmt.Sprintf("skipped the unknown field %d of %s, and any points in it", number, d.Name())
		case f == nil:
		case f.Message() != nil:
			if f.IsList() && f.Name() == "data_points" {
				*packedFields = 0
			}
			if err := estimateDecodedSize(memory, content, f.Message(), depth+1, packedFields, response); err != nil {
				return err
			}
		case f.IsPacked() && wireType == protowire.BytesType:
			if *packedFields++; *packedFields > maxPackedFields {
				return errors.New("the bucket counts of a point are split into too many fields in the protobuf encoding")
			}
			if f.Kind() == protoreflect.Uint64Kind {
				elements += intake.CountVarints(content)
			} else {
				elements += len(content) / 8 // fixed64 or double
			}
		case f.IsList():
			elements++
		}
	}
	return memory.Add(messageBytes + int64(elements)*intake.BucketBytes)
}

// BeginsAsExport reports whether body begins like an export request, up to the name of its first
// metric. The rest may be invalid or missing.
func BeginsAsExport(body []byte, f Format) bool {
	if f == JSON {
		return bytes.Contains(body, []byte(`"scopeMetrics"`)) || bytes.Contains(body, []byte(`"scope_metrics"`))
	}

	const resourceMetrics, scopeMetrics, metric, name = 1, 2, 2, 1
	for _, number := range []protowire.Number{resourceMetrics, scopeMetrics, metric, name} {
		body = firstBytesField(body, number)
	}

	return len(body) > 0
}

// firstBytesField returns the content of the first length-delimited field with a number, as far as
// the message holds it. It returns nil if there is none.
func firstBytesField(message []byte, want protowire.Number) []byte {
	for {
		number, wireType, tagSize := protowire.ConsumeTag(message)
		if tagSize > 0 && number == want && wireType == protowire.BytesType {
			length, lengthSize := protowire.ConsumeVarint(message[tagSize:])
			if lengthSize < 0 {
				return nil
			}

			content := message[tagSize+lengthSize:]
			return content[:min(length, uint64(len(content)))]
		}

		_, _, size := protowire.ConsumeField(message)
		if size < 0 {
			return nil
		}
		message = message[size:]
	}
}
