package api

import (
	"slices"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// IsLookup reports whether req only reads checkpoints, and stores nothing.
func IsLookup(req *dmtv1.HandInStreamsRequest) bool {
	return !slices.ContainsFunc(req.GetStreams(), func(s *dmtv1.SalvagedStream) bool { return len(s.GetMemory()) > 0 })
}
