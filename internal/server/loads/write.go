package loads

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/internal/ledger"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// The first byte of a record; see storage.LedgerKey.
const (
	isLasting = iota
	isBrief
)

const (
	// maxLedgerRecords bounds the memory of the ledger to about 160 MB.
	maxLedgerRecords = 2_000_000

	// maxWriteBytes is the size at which a write takes no further node. A larger entry delays other writes for longer.
	maxWriteBytes = 2 << 20

	// maxAddedCovers limits the covers that a write adds to a node, each of which may cause a join.
	maxAddedCovers = 2 * ledger.MaxRuns

	// A search for surplus records reads the headers of all marks, so it is rare and removes many: up to nine million a day.
	expiryInterval   = 10 * time.Minute
	scansPerLedger   = 32
	removalsPerEntry = 4096
)

// Service serves the ledger. It is safe for concurrent use.
type Service struct {
	node      *raftfsm.Node
	reader    *query.Reader
	forwarder *forward.Forwarder
	maxCount  int

	removing sync.Mutex // held while surplus records are removed
}

// New returns a Service.
func New(node *raftfsm.Node, reader *query.Reader, forwarder *forward.Forwarder) *Service {
	return &Service{node: node, reader: reader, forwarder: forwarder, maxCount: maxLedgerRecords}
}

// RunExpiry removes expired records while this member leads. It returns when ctx ends.
func (s *Service) RunExpiry(ctx context.Context, log *slog.Logger) {
	for range throttle.Ticks(ctx, expiryInterval) {
		if !s.node.IsLeader() {
			continue
		}
		if err := s.removeSurplus(ctx); err != nil && ctx.Err() == nil {
			log.Info("removal of expired records of loads failed, will retry", "error", err)
		}
	}
}

func (s *Service) removeSurplus(ctx context.Context) error {
	if !s.removing.TryLock() {
		return nil
	}
	defer s.removing.Unlock()

	for removals := range slices.Chunk(s.node.Store().SurplusLedgerRecords(s.maxCount, s.maxCount/scansPerLedger), removalsPerEntry) {
		if _, err := s.node.IngestMarked(ctx, removals); err != nil {
			return err
		}
	}
	return nil
}

// Write implements the RPC WriteLoads.
func (s *Service) Write(ctx context.Context, req *dmtv1.WriteLoadsRequest) (*dmtv1.WriteLoadsResponse, error) {
	// The format comes before the forwarding, because an older leader lacks the RPC.
	if err := cmp.Or(checkWrite(ctx, req), s.checkFormat()); err != nil {
		return nil, err
	}
	return forward.AtLeader(ctx, s.forwarder, req, s.writeAtLeader, dmtv1connect.TrackerClient.WriteLoads)
}

func checkWrite(ctx context.Context, req *dmtv1.WriteLoadsRequest) error {
	nodes, ids := lists.Map(req.GetNodes(), (*dmtv1.NodeCovers).GetNode), lists.Map(req.GetRecords(), (*dmtv1.LoadRecord).GetId)
	err := checkRequest(ctx, req.GetName(), nodes, ids, req.GetCommon().GetLabels())
	for _, n := range req.GetNodes() {
		err = cmp.Or(err, checkCount("covers", len(n.GetCovers()), maxAddedCovers))
		for _, c := range n.GetCovers() {
			err = cmp.Or(err, checkSpan(ledger.SpanOf(c)))
		}
	}
	return err
}

func (s *Service) writeAtLeader(ctx context.Context, req *dmtv1.WriteLoadsRequest) (*dmtv1.WriteLoadsResponse, error) {
	if s.node.Store().LedgerCount() > s.maxCount {
		if err := s.removeSurplus(ctx); err != nil {
			return nil, err
		}
	}

	keys := lists.Map(req.GetNodes(), func(n *dmtv1.NodeCovers) storage.MarkKey { return nodeKey(req.GetName(), n.GetNode()) })
	marks, err := s.node.Store().CurrentMarks(ctx, keys)
	if err != nil {
		return nil, err
	}

	count := 0
	for size := 0; count < len(marks) && (count < ledger.AtomicNodes || size < maxWriteBytes); count++ {
		m, n := &marks[count], req.GetNodes()[count]
		if m.Before != n.GetVersion() {
			return &dmtv1.WriteLoadsResponse{HasChanged: true}, nil
		}
		if m.Value, err = addCovers(m.Value, n.GetCovers(), req); err != nil {
			return nil, err
		}
		size += len(m.Value)
	}

	write := storage.Marked{Marks: marks[:count]}
	if count == len(marks) {
		for _, r := range req.GetRecords() {
			value := append([]byte{isLasting}, r.GetValue()...)
			if r.GetIsBrief() {
				value[0] = isBrief
			}
			write.Marks = append(write.Marks, storage.Mark{Key: recordKey(req.GetName(), r.GetId()), Before: r.GetVersion(), Value: value})
		}
	}
	if slices.ContainsFunc(write.Marks, func(m storage.Mark) bool { return len(m.Value) > storage.MaxMarkBytes }) {
		return nil, &window.InputError{Field: "records", Reason: window.ReasonTooLong, Message: "a record has more than 64 KiB"}
	}

	outcomes, err := s.node.IngestMarked(ctx, []storage.Marked{write})
	if err != nil {
		return nil, err
	}
	if outcomes[0].Status != storage.Applied {
		return &dmtv1.WriteLoadsResponse{HasChanged: true}, nil
	}

	versions := lists.Map(write.Marks, func(m storage.Mark) uint64 { return storage.MarkHash(m.Value) })
	return &dmtv1.WriteLoadsResponse{Versions: versions}, nil
}

// addCovers returns the record of a node with further covers.
func addCovers(value []byte, added []*dmtv1.Cover, req *dmtv1.WriteLoadsRequest) ([]byte, error) {
	covers, err := parseCovers(value)
	if err != nil {
		return nil, err
	}
	for _, c := range added {
		covers = ledger.Add(covers, ledger.Complete(c, req.GetCommon()), int(req.GetNodeCount()))
	}
	return proto.MarshalOptions{}.MarshalAppend([]byte{isLasting}, &dmtv1.Coverage{Covers: covers})
}
