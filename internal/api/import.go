package api

import (
	"crypto/sha256"
	"encoding/binary"

	"github.com/distributed-median-tracker/dmt/window"
)

// HashSeries returns the element of PlanImportRequest.series_hashes for a series, read as big-endian.
func HashSeries(metric window.Metric, node string) uint64 {
	sum := sha256.Sum256([]byte(string(metric) + "\x00" + node))
	return binary.BigEndian.Uint64(sum[:])
}
