package receiver

import (
	"context"
	"fmt"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// loadInterval is how often the followers are asked for their load, and about how far they may lag. A
// longer interval delays their queries more. A shorter one costs more calls.
const loadInterval = 500 * time.Millisecond

// importPacer keeps imports to the pace of the slowest member. It is not safe for concurrent use.
type importPacer struct {
	members func() []raftfsm.Member
	ownLoad func() *dmtv1.ImportLoadResponse
	loadAt  func(ctx context.Context, address string) (*dmtv1.ImportLoadResponse, error)

	// These describe the last survey that found no busy member.
	surveyedAt    time.Time
	surveyedIndex uint64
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

	for _, m := range p.members() {
		load := own
		if !m.Leader {
			load = p.askFollower(ctx, m)
		}

		if load != nil && (load.GetBusy() || load.GetAppliedIndex() < p.surveyedIndex) {
			reason = fmt.Sprintf("member %s is still applying earlier data", m.ID)
		}
	}

	if reason == "" {
		p.surveyedAt, p.surveyedIndex = time.Now(), own.GetAppliedIndex()
	}
	return reason
}

// askFollower returns the load of a follower, or nil if it is down. One that fails to respond counts as busy.
func (p *importPacer) askFollower(ctx context.Context, m raftfsm.Member) *dmtv1.ImportLoadResponse {
	if !m.Reachable {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, forward.ProbeTimeout)
	defer cancel()

	load, err := p.loadAt(ctx, m.Address)
	if err != nil {
		return &dmtv1.ImportLoadResponse{Busy: true}
	}
	return load
}
