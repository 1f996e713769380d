package raftfsm

import (
	"context"
	"fmt"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/proposer"
	"github.com/distributed-median-tracker/dmt/storage"
)

// LeadingTerm is WaitLeading, and also returns the term. All entries of earlier terms are applied.
func (n *Node) LeadingTerm(ctx context.Context) (uint64, error) {
	term := n.raft.CurrentTerm()
	return term, n.waitFirstEntryOfTerm(ctx, term)
}

// AppendPending commits a record of the pending list; see storage.DB.PendingRecords. The error wraps
// ErrNoLeader if the term from LeadingTerm is over.
func (n *Node) AppendPending(ctx context.Context, term uint64, r storage.PendingRecord) error {
	if len(r.Data) > codec.MaxPendingBytes {
		return ErrTooLarge
	}

	encode := func(clockMs int64) []byte { return codec.EncodePending(clockMs, term, r) }
	outcomes, err := n.submitCommand(ctx, codec.KindPending, proposer.Command{Encode: encode, OutcomeCount: 1})
	if err == nil && outcomes[0].Status != storage.Applied {
		return fmt.Errorf("%w: term %d is over", ErrNoLeader, term)
	}
	return err
}
