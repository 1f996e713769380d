package ingest

import (
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
)

// maxMistimedNodes bounds the nodes of one request that are listed with a wrong clock. With more, a process
// that records for thousands of nodes would displace the other senders.
const maxMistimedNodes = 8

// confirmClockSkew returns how far a client's clock is ahead, or behind if negative. It returns 0 unless
// this member's clock agrees with the report, which may be nil, outdated, or based on a wrong log clock.
func confirmClockSkew(report *dmtv1.ClockReport, receivedAt time.Time) time.Duration {
	// The time of a wrong clock must fit into Unix nanoseconds.
	const limit = 100 * 365 * 24 * time.Hour

	// A slow upload lowers this difference, so it proves only that a clock is ahead.
	ahead := time.UnixMilli(report.GetSentMs()).Sub(receivedAt)

	switch {
	case report.GetAheadMs() > 0 && ahead > api.MaxClockSkew:
		return min(ahead, limit)
	case report.GetAheadMs() < 0 && ahead < -api.MaxClockSkew:
		return time.Duration(max(report.GetAheadMs(), -limit.Milliseconds())) * time.Millisecond
	}
	return 0
}

// listMistimedSketches describes the sketches that a request has newly stored for its first nodes.
func listMistimedSketches(batches []*dmtv1.Batch, results []*dmtv1.BatchResult) (sketches []outcome.Point) {
	var nodes []string
	for i := range min(len(batches), len(results)) {
		if results[i].GetStatus() != dmtv1.BatchResult_APPLIED {
			continue
		}

		isRejected := make(map[int]bool)
		for _, r := range results[i].GetRefused() {
			isRejected[int(r.GetEntry())] = true
		}

		for k, e := range batches[i].GetEntries() {
			isNewNode := !slices.Contains(nodes, e.GetNode())
			if isRejected[k] || isNewNode && len(nodes) == maxMistimedNodes {
				continue
			}
			if isNewNode {
				nodes = append(nodes, e.GetNode())
			}
			sketches = append(sketches, describeEntry(e))
		}
	}
	return sketches
}
