package api

import (
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

// LabelSetMatchToProto converts the result of storage.DB.MatchLabelSets, whose Quarantined is not nil.
func LabelSetMatchToProto(m window.LabelSetMatch) *dmtv1.LabelSetMatch {
	convert := func(c window.LabelSetCount) *dmtv1.LabelSetCount {
		examples := lists.Map(c.Examples, func(m window.Metric) string { return string(m) })
		return &dmtv1.LabelSetCount{Matched: uint32(c.Matched), Total: uint32(c.Total), Examples: examples}
	}
	return &dmtv1.LabelSetMatch{Visible: convert(m.Visible), Quarantined: convert(*m.Quarantined), Labels: m.Labels}
}

// LabelSetMatchFromProto is the inverse of LabelSetMatchToProto.
func LabelSetMatchFromProto(m *dmtv1.LabelSetMatch) window.LabelSetMatch {
	convert := func(c *dmtv1.LabelSetCount) window.LabelSetCount {
		examples := lists.Map(c.GetExamples(), func(text string) window.Metric { return window.Metric(text) })
		return window.LabelSetCount{Matched: int(c.GetMatched()), Total: int(c.GetTotal()), Examples: examples}
	}
	return window.LabelSetMatch{Visible: convert(m.GetVisible()), Quarantined: new(convert(m.GetQuarantined())), Labels: m.GetLabels()}
}
