package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/proposer"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Erasure is the result of EraseUnusedNames.
type Erasure struct {
	// Index is the leader's applied index after the sweep. No later entry holds an erased name, unless that name is
	// sent or deleted again.
	Index uint64
	// LabelSets and Nodes count the names that this sweep has erased.
	LabelSets, Nodes int
	// Kept counts the label sets and nodes that a delete has selected, but whose names stay.
	Kept storage.KeptNames
}

// EraseUnusedNames erases, on all members, the names of the label sets and nodes whose values have all been deleted.
// Their bytes stay in free pages and in the log until each member is compacted. It returns the same errors as
// SetRetention, and can be repeated after any of them. listWaiting may be nil.
func (n *Node) EraseUnusedNames(ctx context.Context, listWaiting storage.ListWaiting) (Erasure, error) {
	term, err := n.LeadingTerm(ctx)
	if err != nil {
		return Erasure{}, err
	}

	// A sweep that finds no name commits nothing, and so would not reach the gate.
	if err := n.CheckUpgraded(); err != nil {
		return Erasure{}, err
	}

	var lastTook time.Duration
	erased, err := n.db.EraseUnusedNames(ctx, listWaiting, func(choose func() erasure.Names) (storage.Status, error) {
		// No write is applied during an entry, so the writes get as much time between two.
		if err := n.pause(ctx, lastTook, nil); err != nil {
			return 0, noLeaderUnlessClosed(err)
		}

		began := time.Now()
		defer func() { lastTook = time.Since(began) }()
		return n.commitErase(ctx, term, choose)
	})
	if errors.Is(err, storage.ErrSweepInterrupted) {
		err = fmt.Errorf("%w: %w", ErrNoLeader, err)
	}
	if err != nil {
		return Erasure{}, err
	}
	return Erasure{Index: appliedIndex(n.db), LabelSets: erased.LabelSets, Nodes: erased.Nodes, Kept: erased.Kept}, nil
}

// commitErase implements storage.CommitErase for a sweep that began in the given term.
func (n *Node) commitErase(ctx context.Context, term uint64, choose func() erasure.Names) (storage.Status, error) {
	outcomes, err := n.submitCommand(ctx, codec.KindErase, proposer.Command{
		// The command is exclusive, so all earlier entries of the term have been passed to the state machine.
		OnExclusiveDone: func() {},
		OutcomeCount:    1,
		Encode: func(clockMs int64) []byte {
			if n.fsm.suspended.Load() { // it has not applied them; no entry has term 0
				return codec.EncodeErase(clockMs, 0, erasure.Names{})
			}
			return codec.EncodeErase(clockMs, term, choose())
		},
	})
	if err != nil {
		return 0, err
	}

	if outcomes[0].Status != storage.Applied && n.raft.CurrentTerm() != term {
		return 0, fmt.Errorf("%w: term %d is over", ErrNoLeader, term)
	}
	return outcomes[0].Status, nil
}
