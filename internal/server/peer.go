package server

import (
	"context"
	"fmt"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/peer"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// peerService implements the RPCs that members call on each other.
type peerService struct{ *Server }

// Hello serves the handshake between members. It returns this member's identity and state to a
// current or prospective member.
func (p peerService) Hello(_ context.Context, req *dmtv1.HelloRequest) (*dmtv1.HelloResponse, error) {
	if n := len(req.GetJoinList()); n > maxJoinAddresses {
		return nil, api.FieldError(connect.CodeInvalidArgument, api.Detail(api.ReasonTooManyEntries, "join_list", fmt.Sprint(maxJoinAddresses)), "too many addresses (%d)", n)
	}
	h := p.raftNode.HandleHello(raftfsm.Hello{
		ID: req.GetId(), UUID: req.GetUuid(), Address: req.GetAddress(), ClusterID: req.GetClusterId(), Empty: req.GetEmpty(),
		JoinList: req.GetJoinList(), BootstrapExpect: int(req.GetBootstrapExpect()), Precision: int(req.GetPrecision()),
		LeaderAddress: req.GetLeaderAddress(), History: req.GetHistory(), Life: req.GetLife(), Committed: peer.FingerprintFromProto(req.GetCommitted()), HoldsData: req.GetHoldsData(),
		LaterEpochs: peer.LaterEpochsFromProto(req.GetLaterEpochs()),
	})
	return &dmtv1.HelloResponse{
		Id: h.ID, Uuid: h.UUID, Address: h.Address, ClusterId: h.ClusterID, Empty: h.Empty, LeaderAddress: h.LeaderAddress,
		JoinList: h.JoinList, BootstrapExpect: uint32(h.BootstrapExpect), Precision: uint32(h.Precision),
		History: h.History, Life: h.Life, Committed: peer.FingerprintToProto(h.Committed), HoldsData: h.HoldsData, Differs: h.Differs,
		LaterEpochs: peer.LaterEpochsToProto(h.LaterEpochs),
	}, nil
}

// maxJoinAddresses limits the number of addresses in the join list of a handshake.
const maxJoinAddresses = 64

// Heartbeat responds to a heartbeat from the leader. It rejects a caller from another cluster.
func (p peerService) Heartbeat(_ context.Context, req *dmtv1.HeartbeatRequest) (*dmtv1.HeartbeatResponse, error) {
	if err := p.checkClusterID(req.GetClusterId()); err != nil {
		return nil, err
	}
	if p.shuttingDown.Load() {
		// the leader must not transfer leadership to a member that is shutting down
		return nil, p.errMapper.Map(raftfsm.ErrClosed)
	}
	if req.ClockSkewMs != nil {
		p.raftNode.HearClockSkew(req.GetClockSkewMs())
	}
	h := p.raftNode.HandleHeartbeat()
	return &dmtv1.HeartbeatResponse{
		Id: h.ID, WallMs: h.WallMs, FreeDiskBytes: h.FreeDiskBytes, AppliedIndex: h.AppliedIndex, Version: h.Version,
		FormatVersions: h.Formats, DiskStalled: h.DiskStalled, MinFreeDiskBytes: h.MinFreeDisk, AppendNs: int64(h.AppendTakes),
		RemovalBacklog: h.RemovalBacklog,
		Uuid:           h.UUID, History: h.History, Life: h.Life, Committed: peer.FingerprintToProto(h.Committed),
		Alarms: alarmsToProto(append(h.Alarms, p.certificateAlarms()...)), BelowDiskFloor: &h.BelowDiskFloor,
	}, nil
}

// ReadIndex returns the log index that a linearizable read must wait for. It succeeds only on the
// leader, and is never forwarded.
func (p peerService) ReadIndex(ctx context.Context, req *dmtv1.ReadIndexRequest) (*dmtv1.ReadIndexResponse, error) {
	if err := p.checkClusterID(req.GetClusterId()); err != nil {
		return nil, err
	}
	r, err := p.raftNode.ReadIndex(ctx)
	if err != nil {
		return nil, p.errMapper.Map(err)
	}
	return &dmtv1.ReadIndexResponse{Index: r.Index, Term: r.Term, LeaderId: r.LeaderID, ClockMs: r.ClockMs, Committed: peer.FingerprintToProto(r.Committed)}, nil
}

// checkClusterID rejects a caller from another cluster. The error names both cluster IDs.
func (p peerService) checkClusterID(callerClusterID string) error {
	ownClusterID := p.raftNode.ClusterID()
	if callerClusterID == ownClusterID {
		return nil
	}
	return p.errMapper.Map(&raftfsm.ClusterIDError{Ours: ownClusterID, Theirs: callerClusterID})
}
