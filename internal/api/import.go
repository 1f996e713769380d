package api

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// HashSeries returns the element of PlanImportRequest.series_hashes for a series, read as big-endian.
func HashSeries(metric window.Metric, node string) uint64 {
	sum := sha256.Sum256([]byte(string(metric) + "\x00" + node))
	return binary.BigEndian.Uint64(sum[:])
}

// ImportSpanToProto converts a span.
func ImportSpanToProto(s window.Span) *dmtv1.ImportSpan {
	return &dmtv1.ImportSpan{From: s.From, To: s.To}
}

// ImportSpanFromProto converts a span, which may be nil.
func ImportSpanFromProto(s *dmtv1.ImportSpan) window.Span {
	return window.Span{From: s.GetFrom(), To: s.GetTo()}
}

// PossibleNodes returns the nodes that a series would have with any choice of the node label.
func PossibleNodes(s *dmtv1.SourceSeries) []string {
	nodes := append([]string{s.GetNode()}, s.GetInstances()...)
	for _, l := range window.Metric(s.GetMetric()).Labels() {
		nodes = append(nodes, l.Value)
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}
