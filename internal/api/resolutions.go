package api

import (
	"cmp"
	"fmt"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// resolutionsToProto converts the number of values at each histogram resolution to a protobuf
// message. It returns nil for an empty list.
func resolutionsToProto(list []sketch.Resolution) *dmtv1.Resolutions {
	if len(list) == 0 {
		return nil
	}
	total := uint64(0)
	for _, r := range list {
		total += r.Count
	}
	m := new(dmtv1.Resolutions)
	for _, r := range list {
		part := &dmtv1.Resolution{Explicit: r.Explicit, Count: r.Count, Share: float64(r.Count) / float64(max(1, total))}
		if !r.Explicit {
			part.Scale = new(int32(r.Scale))
		}
		m.Parts = append(m.Parts, part)
	}
	return m
}

func resolutionsFromProto(m *dmtv1.Resolutions) (list []sketch.Resolution, err error) {
	for i, r := range m.GetParts() {
		if r.GetCount() == 0 {
			return nil, &window.InputError{Field: fmt.Sprintf("resolutions.parts[%d].count", i), Reason: ReasonRange, Message: "must be greater than zero"}
		}
		list = append(list, sketch.Resolution{Explicit: r.GetExplicit(), Scale: int(r.GetScale()), Count: r.GetCount()})
	}
	return list, nil
}

func extremesToProto(x *window.Extremes) *dmtv1.Extremes {
	if x == nil {
		return nil
	}
	return &dmtv1.Extremes{
		Min: estimateToProto(window.QuantileEstimate{Q: 0, Estimate: x.Min}),
		Max: estimateToProto(window.QuantileEstimate{Q: 1, Estimate: x.Max}),
	}
}

func extremesFromProto(m *dmtv1.Extremes) (*window.Extremes, error) {
	if m == nil {
		return nil, nil
	}
	minimum, errMin := estimateFromProto(m.GetMin())
	maximum, errMax := estimateFromProto(m.GetMax())
	return &window.Extremes{Min: minimum.Estimate, Max: maximum.Estimate}, cmp.Or(prefixField("extremes.min.", errMin), prefixField("extremes.max.", errMax))
}
