package api

import (
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// StoredSketchToProto converts the sketch of one bucket to a message. The message lists the
// sketch's bins only if the argument bins is true.
func StoredSketchToProto(b window.Bucket, s *sketch.Sketch, bins bool) *dmtv1.StoredSketch {
	m := &dmtv1.StoredSketch{Width: b.Width.String(), Count: s.Count(), Min: numberToProto(s.Min()), Max: numberToProto(s.Max()), Scale: int32(s.Scale())}
	m.From, m.To = SpanToProto(b.Span())
	m.Extremes = extremesToProto(window.ExtremesOf(s))
	if s.Layered() {
		m.Resolutions = resolutionsToProto(s.Resolutions())
	}
	if bins {
		for bin := range s.Bins() {
			m.Bins = append(m.Bins, &dmtv1.StoredBin{
				Lower: numberToProto(bin.Lower), Upper: numberToProto(bin.Upper), Count: bin.Count, OpenBelow: trueOrNil(bin.OpenBelow), OpenAbove: trueOrNil(bin.OpenAbove),
			})
		}
	}
	return m
}

// TiersToProto converts tiers, with durations in the syntax of the command line. Unlimited
// retention is the empty string.
func TiersToProto(tiers window.Tiers) []*dmtv1.Tier {
	keep := func(seconds int64) string {
		if seconds == 0 {
			return ""
		}
		return window.Width(seconds).String()
	}
	out := make([]*dmtv1.Tier, len(tiers))
	for i, t := range tiers {
		out[i] = &dmtv1.Tier{Width: t.Width.String(), KeepNode: keep(t.KeepNode), KeepFleet: keep(t.KeepFleet)}
	}
	return out
}
