package api

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/distributed-median-tracker/dmt/window"
)

// labelsToProto converts the labels of a result. It returns nil for no labels.
func labelsToProto(labels []window.Label) *structpb.Struct {
	if len(labels) == 0 {
		return nil
	}
	fields := make(map[string]*structpb.Value, len(labels))
	for _, l := range labels {
		fields[l.Name] = structpb.NewStringValue(l.Value)
	}
	return &structpb.Struct{Fields: fields}
}

// labelsFromProto returns the labels of a result, sorted by name.
func labelsFromProto(s *structpb.Struct) ([]window.Label, error) {
	var labels []window.Label
	for name, v := range s.GetFields() {
		text, ok := v.GetKind().(*structpb.Value_StringValue)
		if !ok {
			return nil, &window.InputError{Field: "labels", Reason: ReasonBadJSON, Message: fmt.Sprintf("value of label %.40q is not a string", name)}
		}
		labels = append(labels, window.Label{Name: name, Value: text.StringValue})
	}
	slices.SortFunc(labels, func(a, b window.Label) int { return strings.Compare(a.Name, b.Name) })
	return labels, nil
}
