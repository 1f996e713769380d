package server

import (
	"context"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// Status describes the answering member, and the cluster as its leader sees
// it, which alone hears from every member. While there is no leader, or it
// does not answer, the other members are shown as this one knows them. It
// never waits for an election: it is what people look at during one.
func (s *Server) Status(ctx context.Context, req *connect.Request[dmtv1.StatusRequest]) (*connect.Response[dmtv1.StatusResponse], error) {
	if api.IsForwarded(req.Header()) {
		return connect.NewResponse(s.localStatus()), nil
	}
	return connect.NewResponse(s.visibleStatus(ctx)), nil
}

// visibleStatus returns the cluster status without the parts outside the caller's scope.
func (s *Server) visibleStatus(ctx context.Context) *dmtv1.StatusResponse {
	res := s.clusterStatus(ctx)
	if auth.CallerOf(ctx).Scoped { // alarms and limits name what the caller may not see
		res.AlarmDetails, res.Warnings, res.Limits, res.Quarantines = nil, nil, nil, 0
	}
	return res
}

func (s *Server) clusterStatus(ctx context.Context) *dmtv1.StatusResponse {
	res := s.localStatus()
	view := s.forwarder.Leader()
	if view.Address == "" || view.Address == s.advertise {
		return res
	}
	known, err := forward.Probe(ctx, s.forwarder, view.Address, &dmtv1.StatusRequest{}, dmtv1connect.TrackerClient.Status)
	if err != nil {
		res.Alarms = append(res.Alarms, "unreachable")
		res.AlarmDetails = append(res.AlarmDetails, &dmtv1.AlarmDetail{Alarm: "unreachable", Text: fmt.Sprintf(
			"%s at %s leads and does not tell %s how the others are: ask again", view.ID, view.Address, res.GetId())})
		return res
	}
	res.Members = known.Msg.GetMembers()
	res.Alarms, res.AlarmDetails = known.Msg.GetAlarms(), known.Msg.GetAlarmDetails()
	res.FailuresTolerated = known.Msg.FailuresTolerated
	res.HeldBack = known.Msg.GetHeldBack()
	res.LogHolds = known.Msg.GetLogHolds()
	res.Limits = known.Msg.GetLimits()
	return res
}

// localStatus is what this member knows by itself.
func (s *Server) localStatus() *dmtv1.StatusResponse {
	st := s.nodeStatus()
	res := &dmtv1.StatusResponse{
		ClusterId: st.ClusterID, History: st.History, Id: st.ID, Uuid: s.node.Identity().UUID, Address: st.Address,
		LeaderId: st.LeaderID, LeaderAddress: st.LeaderAddress,
		Term: st.Term, AppliedIndex: st.AppliedIndex, CommitIndex: st.CommitIndex, Clock: clockToProto(st.ClockMs),
		Precision: uint32(st.Precision), Tiers: api.TiersToProto(st.Tiers), Members: membersToProto(st.Members),
		Alarms: st.Alarms, AlarmDetails: alarmsToProto(st.AlarmDetails), DataBytes: st.DataBytes, HeadBytes: st.HeadBytes, Version: s.version,
		ClusterFormat: uint32(st.ClusterFormat), Quarantines: uint32(st.Quarantines), HeldBack: heldBackToProto(st.HeldBack), Limits: s.limiter.Usage(s.node.Store()),
	}
	for _, h := range st.LogHolds {
		res.LogHolds = append(res.LogHolds, &dmtv1.LogHold{Member: h.Member, Bytes: h.Bytes, LimitBytes: h.LimitBytes})
	}
	if s.isUnprotected() {
		res.Warnings = []string{unprotectedWarning}
	}
	if s.tls.certificates != nil {
		res.CertificateEnds = timestamppb.New(s.tls.certificates.Expiry())
	}
	if st.FailuresTolerated >= 0 {
		res.FailuresTolerated = proto.Int32(int32(st.FailuresTolerated))
	}
	return res
}

// nodeStatus is the status of the node with the alarms that are raised here.
func (s *Server) nodeStatus() raftfsm.Status {
	st := s.node.Status()
	for _, a := range slices.Concat(s.limiter.Alarms(s.node.Store()), s.certificateAlarms(), tokenAlarms(s.node.Store().Tokens(), s.node.Now())) {
		if !slices.Contains(st.Alarms, a.Name) {
			st.Alarms = append(st.Alarms, a.Name)
		}
		if a.Text != "" {
			st.AlarmDetails = append(st.AlarmDetails, a)
		}
	}
	return st
}

// scrapeState returns the state that /metrics exports.
func (s *Server) scrapeState() *metrics.State {
	st := &metrics.State{
		Status: s.nodeStatus(), Stats: s.node.Stats(), Version: s.version,
		Connections: s.listener.Stats(), Limits: s.limiter.Usage(s.node.Store()), MetricStreams: s.node.Store().LiveStreams(),
		TokenExpiry: earliestTokenExpiry(s.node.Store().Tokens()),
	}
	if s.tls.certificates != nil {
		st.CertificateExpiry = s.tls.certificates.Expiry()
	}
	return st
}

func alarmsToProto(list []raftfsm.Alarm) []*dmtv1.AlarmDetail {
	out := make([]*dmtv1.AlarmDetail, len(list))
	for i, a := range list {
		out[i] = &dmtv1.AlarmDetail{Alarm: a.Name, Text: a.Text}
	}
	return out
}

func heldBackToProto(list []raftfsm.HeldBack) []*dmtv1.HeldBack {
	out := make([]*dmtv1.HeldBack, len(list))
	for i, h := range list {
		out[i] = &dmtv1.HeldBack{Entry: h.Entry, Members: h.Members}
	}
	return out
}

// Join makes a server a member, or tells one that it already is. An id that
// is registered with another data directory is refused.
func (s *Server) Join(ctx context.Context, req *connect.Request[dmtv1.JoinRequest]) (*connect.Response[dmtv1.JoinResponse], error) {
	return forward.AtLeader(ctx, s.forwarder, req, func(ctx context.Context, j *dmtv1.JoinRequest) (*dmtv1.JoinResponse, error) {
		reply, err := s.node.HandleJoin(ctx, raftfsm.Join{
			ID: j.GetId(), UUID: j.GetUuid(), Address: j.GetAddress(), ClusterID: j.GetClusterId(), Precision: int(j.GetPrecision()), Life: j.GetLife(),
			WasMember: j.GetWasMember(),
		})
		if err != nil {
			return nil, err
		}
		return &dmtv1.JoinResponse{History: reply.History, ClusterId: reply.ClusterID, Precision: uint32(reply.Precision), Members: membersToProto(reply.Members)}, nil
	}, dmtv1connect.TrackerClient.Join)
}

// Remove takes a member out of the cluster.
func (s *Server) Remove(ctx context.Context, req *connect.Request[dmtv1.RemoveRequest]) (*connect.Response[dmtv1.RemoveResponse], error) {
	return forward.AtLeader(ctx, s.forwarder, req, func(ctx context.Context, r *dmtv1.RemoveRequest) (*dmtv1.RemoveResponse, error) {
		if err := checkID(r.GetId()); err != nil {
			return nil, err
		}
		if err := s.node.Remove(ctx, r.GetId()); err != nil {
			return nil, err
		}
		return &dmtv1.RemoveResponse{}, nil
	}, dmtv1connect.TrackerClient.Remove)
}

// Transfer hands leadership to a member, or to any other.
func (s *Server) Transfer(ctx context.Context, req *connect.Request[dmtv1.TransferRequest]) (*connect.Response[dmtv1.TransferResponse], error) {
	since, _ := api.Repeated(req.Header())
	asked := time.Now().Add(-since)
	return forward.AtLeader(ctx, s.forwarder, req, func(ctx context.Context, r *dmtv1.TransferRequest) (*dmtv1.TransferResponse, error) {
		if id := r.GetId(); id != "" {
			if err := checkID(id); err != nil {
				return nil, err
			}
		}
		if r.GetId() == "" && s.leadsSince(ctx).After(asked) {
			// The request comes again, from the leader that has handed over to this one.
			return &dmtv1.TransferResponse{LeaderId: s.node.ID()}, nil
		}
		if err := s.node.Transfer(ctx, r.GetId()); err != nil {
			return nil, err
		}
		return &dmtv1.TransferResponse{LeaderId: s.nextLeader(ctx, r.GetId())}, nil
	}, dmtv1connect.TrackerClient.Transfer)
}

// leadsSince returns since when this member, which leads, does. It is the zero time if
// ctx ends first.
func (s *Server) leadsSince(ctx context.Context) time.Time {
	for {
		v := s.forwarder.Leader()
		if v.ID == s.node.ID() {
			return v.Since
		}
		select {
		case <-v.Changed.Done(): // it is a moment behind
		case <-ctx.Done():
			return time.Time{}
		}
	}
}

// nextLeader is who leads after this member has handed over, empty when that
// does not show in time. The transfer is done either way.
func (s *Server) nextLeader(ctx context.Context, id string) string {
	ctx, cancel := context.WithTimeout(ctx, forward.ProbeTimeout)
	defer cancel()
	for {
		v := s.forwarder.Leader()
		// A member that has just been handed leadership by name may still see
		// the one before.
		if v.ID != "" && (v.ID == id || id == "" && v.ID != s.node.ID()) {
			return v.ID
		}
		select {
		case <-v.Changed.Done():
		case <-ctx.Done():
			return ""
		}
	}
}

// checkID refuses what cannot be the id of a member.
func checkID(id string) error {
	// Members are named by the rules that nodes are named by.
	return window.InField(window.CheckNode(id), "id")
}

func membersToProto(members []raftfsm.Member) []*dmtv1.Member {
	out := make([]*dmtv1.Member, len(members))
	for i, m := range members {
		out[i] = &dmtv1.Member{
			Id: m.ID, Address: m.Address, Voter: m.Voter, Leader: m.Leader,
			AppliedIndex: m.AppliedIndex, Reachable: m.Reachable, FreeDiskBytes: m.FreeDiskBytes,
			ClockSkewMs: m.ClockSkewMs, Version: m.Version, FormatVersions: m.Formats,
		}
	}
	return out
}

func clockToProto(ms int64) *timestamppb.Timestamp {
	return &timestamppb.Timestamp{Seconds: ms / 1000, Nanos: int32(ms % 1000 * 1e6)}
}
