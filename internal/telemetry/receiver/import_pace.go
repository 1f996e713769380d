package receiver

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

const (
	// loadInterval is how often the followers are asked for their load, and about how far they may lag. A
	// longer interval delays their queries more. A shorter one costs more calls.
	loadInterval = 500 * time.Millisecond

	// A member that does not archive them keeps imported series in memory for residentTime. While there is
	// one, imports may write maxResidentSeries in that time. Each can take a few KiB.
	residentTime      = 70 * time.Minute
	maxResidentSeries = 50_000
)

// importPacer keeps imports to the pace of the slowest member. It is not safe for concurrent use.
type importPacer struct {
	members func() []raftfsm.Member
	ownLoad func() *dmtv1.ImportLoadResponse
	loadAt  func(ctx context.Context, address string) (*dmtv1.ImportLoadResponse, error)

	// These describe the last survey that found no busy member.
	surveyedAt    time.Time
	surveyedIndex uint64

	// keepsSeries holds the IDs of the members that did not archive when they last responded.
	keepsSeries map[string]bool
	writtenAt   map[uint64]time.Time // by hash of the series; empty unless a member keeps them
}

// findBusyMember returns why an import must wait, or "".
func (p *importPacer) findBusyMember(ctx context.Context) (reason string) {
	own := p.ownLoad()
	if own.GetBusy() {
		return "the leader is still writing earlier data to its state file"
	}
	if time.Since(p.surveyedAt) < loadInterval {
		return ""
	}

	keepsSeries := make(map[string]bool)
	for _, m := range p.members() {
		load := own
		if !m.Leader {
			load = p.askFollower(ctx, m)
		}

		if load == nil && p.keepsSeries[m.ID] || load != nil && !load.GetArchives() {
			keepsSeries[m.ID] = true
		}
		if load != nil && (load.GetBusy() || load.GetAppliedIndex() < p.surveyedIndex) {
			reason = fmt.Sprintf("member %s is still applying earlier data", m.ID)
		}
	}

	p.keepsSeries = keepsSeries
	if reason == "" {
		p.surveyedAt, p.surveyedIndex = time.Now(), own.GetAppliedIndex()
	}
	return reason
}

// askFollower returns the load of a follower, or nil if it is down.
func (p *importPacer) askFollower(ctx context.Context, m raftfsm.Member) *dmtv1.ImportLoadResponse {
	if !m.Reachable {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, forward.ProbeTimeout)
	defer cancel()

	switch load, err := p.loadAt(ctx, m.Address); {
	case err == nil:
		return load
	case connect.CodeOf(err) == connect.CodeUnimplemented: // an older release has only its health checks
		return &dmtv1.ImportLoadResponse{AppliedIndex: m.AppliedIndex}
	}
	return &dmtv1.ImportLoadResponse{Busy: true, Archives: !p.keepsSeries[m.ID]}
}

// admitSeries returns an error if writing the series would leave too many in the memory of a member.
func (p *importPacer) admitSeries(series []importedSeries) error {
	if len(p.keepsSeries) == 0 {
		p.writtenAt = nil
		return nil
	}
	if p.writtenAt == nil {
		p.writtenAt = make(map[uint64]time.Time)
	}

	now := time.Now()
	maps.DeleteFunc(p.writtenAt, func(_ uint64, at time.Time) bool { return now.Sub(at) > residentTime })
	hashes := lists.Map(series, func(s importedSeries) uint64 { return api.HashSeries(s.Metric, s.Node) })
	count := len(p.writtenAt)
	for _, h := range hashes {
		if _, ok := p.writtenAt[h]; !ok {
			count++
		}
	}

	if count > maxResidentSeries {
		return errImportNeedsUpgrade(fmt.Sprintf("member %s keeps imported series in memory, so at most %d are imported in %.0f minutes",
			slices.Min(slices.Collect(maps.Keys(p.keepsSeries))), maxResidentSeries, residentTime.Minutes()))
	}
	for _, h := range hashes {
		p.writtenAt[h] = now
	}
	return nil
}
