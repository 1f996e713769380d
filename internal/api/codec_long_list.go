package api

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// protojson grows one buffer step by step. For a long list, the discarded buffers take several times the memory
// of the result, and each needs a contiguous range of addresses. So such a list is encoded element by element.

// minLongList is the length from which a list is encoded by element, which takes a little longer.
const minLongList = 64

// longList is the list of a response that grows with the request.
type longList struct {
	owner protoreflect.Message // the response, or a message within it
	field protoreflect.FieldDescriptor
}

// findLongList returns false if m has no long list.
func findLongList(m proto.Message) (longList, bool) {
	var name protoreflect.Name
	switch m := m.(type) {
	case *dmtv1.WatchResponse:
		return findLongList(m.GetAnswer())
	case *dmtv1.QueryResponse:
		name = "results"
	case *dmtv1.MetricsResponse:
		name = "metrics"
	case *dmtv1.NodesResponse:
		name = "nodes"
	default:
		return longList{}, false
	}

	owner := m.ProtoReflect()
	field := owner.Descriptor().Fields().ByName(name)
	return longList{owner, field}, owner.Get(field).List().Len() >= minLongList
}

// marshalJSONOf returns the JSON of the response m that has the list.
func (l longList) marshalJSONOf(m proto.Message) ([]byte, error) {
	rest, err := marshalWholeJSON(withoutField(m.ProtoReflect(), l.field).Interface())
	if err != nil {
		return nil, err
	}

	// Quotes within strings are escaped, so only a key matches. No earlier message has one of this name.
	key := []byte(`"` + l.field.Name() + `":[`)
	at := bytes.Index(rest, key) + len(key)

	elements := l.owner.Get(l.field).List()
	parts := append(make([][]byte, 0, elements.Len()+2), rest[:at])
	for i := range elements.Len() {
		element, err := marshalWholeJSON(elements.Get(i).Message().Interface())
		if err != nil {
			return nil, err
		}
		if i < elements.Len()-1 {
			element = append(element, ',')
		}
		parts = append(parts, element)
	}
	return slices.Concat(append(parts, rest[at:])...), nil
}

// withoutField returns a shallow copy of m that lacks a field of its own or of a message within it.
func withoutField(m protoreflect.Message, omitted protoreflect.FieldDescriptor) protoreflect.Message {
	shallow := m.New()
	for field, value := range m.Range {
		switch {
		case field == omitted:
		case field.Message() == omitted.ContainingMessage():
			shallow.Set(field, protoreflect.ValueOfMessage(withoutField(value.Message(), omitted)))
		default:
			shallow.Set(field, value)
		}
	}
	return shallow
}
