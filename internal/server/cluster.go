package server

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// Status returns the state of this member, and the leader's view of the cluster, because only the
// leader is in contact with every member. If no leader responds, Status returns this member's own
// view instead. It never waits for an election, because operators need it during elections.
func (s *Server) Status(ctx context.Context, req *dmtv1.StatusRequest) (*dmtv1.StatusResponse, error) {
	if api.IsForwarded(api.RequestHeader(ctx)) {
		return s.localStatus(), nil
	}

	return s.status(ctx, req.GetClusters()), nil
}

// statusProbesTimeout limits the calls of other members for one status. It leaves time for health checks after a
// leader that hangs, and ends before a gateway gives up.
const statusProbesTimeout = 1700 * time.Millisecond

// statusForCaller returns the status for a page or a gateway.
func (s *Server) statusForCaller(ctx context.Context) *dmtv1.StatusResponse {
	return s.status(ctx, api.ContactAll)
}

// status returns the cluster status; contact is StatusRequest.clusters. If the caller's token is
// limited to some metrics or nodes, it omits the parts that could name other metrics or nodes.
func (s *Server) status(ctx context.Context, contact string) *dmtv1.StatusResponse {
	probeCtx, cancel := context.WithTimeout(ctx, statusProbesTimeout)
	defer cancel()
	res, silentLeader := s.clusterStatus(probeCtx)

	// The tolerance is unknown unless a leader has checked every voter. Clients that ask only for
	// the cluster's identity should not wait for a member that hangs.
	if res.FailuresTolerated == nil && contact != api.ContactWrites && contact != api.ContactNone {
		s.checkMembers(probeCtx, res.GetMembers(), silentLeader)
	}

	res.ContinuingLoss = s.senders.ContinuingLoss(ctx)
	// alarms and limits may name metrics that the caller's token is not allowed to see
	if auth.CallerOf(ctx).Scoped {
		res.AlarmDetails, res.Warnings, res.Limits, res.Quarantines = nil, nil, nil, 0
		res.PendingRemovals = 0
	}
	return res
}

// clusterStatus returns this member's status with the leader's view of the cluster, if there is one.
// silentLeader is the ID of a leader that has been tried in vain, or "".
func (s *Server) clusterStatus(ctx context.Context) (res *dmtv1.StatusResponse, silentLeader string) {
	res = s.localStatus()
	leader, address := res.GetLeaderId(), res.GetLeaderAddress()
	if s.addLeaderView(ctx, res) {
		return res, ""
	}

	// The wait for a leader that hangs may have outlasted the election of the next one.
	res = s.localStatus()
	if res.GetLeaderId() != leader && !s.addLeaderView(ctx, res) {
		leader, address = res.GetLeaderId(), res.GetLeaderAddress()
	}
	if !slices.Contains(res.Alarms, "unreachable") {
		res.Alarms = append(res.Alarms, "unreachable")
		res.AlarmDetails = append(res.AlarmDetails, &dmtv1.AlarmDetail{Alarm: "unreachable", Text: fmt.Sprintf(
			"the leader %s at %s did not respond to the status request of %s: try again", leader, address, res.GetId())})
	}

	// A leader whose Raft heartbeats have just arrived may only be slow, so it deserves a health check.
	if res.GetLeaderId() == leader && s.raftNode.Stats().SinceLeader < forward.ProbeTimeout {
		return res, ""
	}
	return res, leader
}

// addLeaderView copies the facts that only the leader knows into a local status. It returns false if
// another member leads, and does not respond.
func (s *Server) addLeaderView(ctx context.Context, res *dmtv1.StatusResponse) bool {
	if res.GetLeaderId() == "" || res.GetLeaderId() == res.GetId() {
		return true
	}
	leaderStatus, err := forward.Probe(ctx, s.forwarder, res.GetLeaderAddress(), &dmtv1.StatusRequest{}, dmtv1connect.TrackerClient.Status)
	if err != nil {
		return false
	}

	res.Members = leaderStatus.GetMembers()
	res.Alarms, res.AlarmDetails = leaderStatus.GetAlarms(), leaderStatus.GetAlarmDetails()
	// The leader learns of this member's damage only with its next health check.
	for _, a := range alarmsToProto(s.raftNode.HandleHeartbeat().Alarms) {
		if !slices.Contains(res.Alarms, a.GetAlarm()) {
			res.Alarms, res.AlarmDetails = append(res.Alarms, a.GetAlarm()), append(res.AlarmDetails, a)
		}
	}
	res.WriteStop = leaderStatus.WriteStop
	res.FailuresTolerated = leaderStatus.FailuresTolerated
	res.HeldBack = leaderStatus.GetHeldBack()
	res.LogHolds = leaderStatus.GetLogHolds()
	res.Limits = leaderStatus.GetLimits()
	res.WallClock, res.ClockAgreed = leaderStatus.GetWallClock(), leaderStatus.ClockAgreed
	return true
}

// checkMembers tries the members that are not listed as reachable, and updates those that respond. A
// follower sends no periodic health checks, and a new leader may not have finished its first ones.
func (s *Server) checkMembers(ctx context.Context, members []*dmtv1.Member, exceptID string) {
	var wg sync.WaitGroup
	for i, listed := range members {
		if listed.GetReachable() || listed.GetId() == exceptID {
			continue
		}
		wg.Go(func() {
			if m := s.raftNode.CheckMember(ctx, listed.GetId()); m.Reachable {
				// Leadership may have changed since the rest of the status was taken.
				m.Leader = listed.GetLeader()
				members[i] = membersToProto([]raftfsm.Member{m})[0]
			}
		})
	}
	wg.Wait()
}

// localStatus returns this member's own view of the cluster, without calling the leader.
func (s *Server) localStatus() *dmtv1.StatusResponse {
	st := s.nodeStatus(s.cardinalityLimiter.Alarms(s.raftNode.Store()))
	res := &dmtv1.StatusResponse{
		ClusterId: st.ClusterID, History: st.History, Id: st.ID, Uuid: s.raftNode.Identity().UUID, Address: st.Address,
		LeaderId: st.LeaderID, LeaderAddress: st.LeaderAddress,
		Term: st.Term, AppliedIndex: st.AppliedIndex, CommitIndex: st.CommitIndex, Clock: clockToProto(st.ClockMs),
		Precision: uint32(st.Precision), Tiers: api.TiersToProto(st.Tiers), Members: membersToProto(st.Members),
		Alarms: st.Alarms, AlarmDetails: alarmsToProto(st.AlarmDetails), DataBytes: st.DataBytes, HeadBytes: st.HeadBytes, Version: s.version,
		ClusterFormat: uint32(st.ClusterFormat), Quarantines: uint32(st.Quarantines), HeldBack: heldBackKindsToProto(st.HeldBack), Limits: s.cardinalityLimiter.Usage(s.raftNode.Store()),
		PendingRemovals: uint64(s.raftNode.Store().Stats().RemovalBacklog),
	}
	res.WriteStop = new(st.WriteStop)
	res.ReusableBytes = s.raftNode.Store().FreeBytes()
	for _, h := range st.LogHolds {
		res.LogHolds = append(res.LogHolds, &dmtv1.LogHold{Member: h.Member, Bytes: h.Bytes, LimitBytes: h.LimitBytes})
	}
	res.WallClock = timestamppb.New(s.raftNode.ClusterNow())
	if s.raftNode.IsClockAgreed() {
		res.ClockAgreed = new(true)
	}
	if s.hasUnprotectedMemberRoutes() {
		res.Warnings = []string{unprotectedMembersWarning}
	}
	if s.tlsPolicy.certificates != nil {
		res.CertificateEnds = timestamppb.New(s.tlsPolicy.certificates.Expiry())
	}
	if st.FailuresTolerated >= 0 {
		res.FailuresTolerated = new(int32(st.FailuresTolerated))
	}
	return res
}

// nodeStatus returns the status of the Raft node, with the server's alarms about limits,
// clocks, retention rules, certificates and tokens added.
func (s *Server) nodeStatus(limitAlarms []raftfsm.Alarm) raftfsm.Status {
	st := s.raftNode.Status()
	tokenAlarms := tokenExpiryAlarms(s.raftNode.Store().Tokens(), s.raftNode.Now())
	for _, a := range slices.Concat(limitAlarms, s.ingester.ClockAlarms(), s.cutoffAlarms(), s.certificateAlarms(), tokenAlarms) {
		if !slices.Contains(st.Alarms, a.Name) {
			st.Alarms = append(st.Alarms, a.Name)
		}
		if a.Text != "" {
			st.AlarmDetails = append(st.AlarmDetails, a)
		}
	}
	return st
}

// stateForScrape returns the state that /metrics exports.
func (s *Server) stateForScrape() *metrics.State {
	// A scrape exports only the name of an alarm. Its text would cost a search of all names and streams.
	var limitAlarms []raftfsm.Alarm
	if s.cardinalityLimiter.HasAlarm(s.raftNode.Store()) {
		limitAlarms = []raftfsm.Alarm{{Name: validate.AlarmLimit}}
	}

	st := &metrics.State{
		Status: s.nodeStatus(limitAlarms), Stats: s.raftNode.Stats(), VerifiedAt: s.raftNode.Store().Health().VerifiedAt, Version: s.version,
		SendSpread:  s.ingester.SendSpread(),
		Connections: s.listener.Stats(), Limits: s.cardinalityLimiter.Usage(s.raftNode.Store()), MetricStreams: s.raftNode.Store().LiveStreams(),
		TokenExpiry: earliestTokenExpiry(s.raftNode.Store().Tokens()), LosingNames: len(s.senders.ContinuingLoss(context.Background())),
		SecondsUntilFull: s.forecastSecondsUntilFull(),
	}
	if s.tlsPolicy.certificates != nil {
		st.CertificateExpiry = s.tlsPolicy.certificates.Expiry()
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

func heldBackKindsToProto(list []raftfsm.HeldBack) []*dmtv1.HeldBack {
	out := make([]*dmtv1.HeldBack, len(list))
	for i, h := range list {
		out[i] = &dmtv1.HeldBack{Entry: h.Entry, Members: h.Members}
	}
	return out
}

// Join adds a server to the cluster, or confirms that it is already a member. It rejects a member
// ID that is registered with another data directory.
func (s *Server) Join(ctx context.Context, req *dmtv1.JoinRequest) (*dmtv1.JoinResponse, error) {
	return forward.AtLeader(ctx, s.forwarder, req, func(ctx context.Context, j *dmtv1.JoinRequest) (*dmtv1.JoinResponse, error) {
		reply, err := s.raftNode.HandleJoin(ctx, raftfsm.Join{
			ID: j.GetId(), UUID: j.GetUuid(), Address: j.GetAddress(), ClusterID: j.GetClusterId(), Precision: int(j.GetPrecision()), Life: j.GetLife(),
			WasMember: j.GetWasMember(),
		})
		if err != nil {
			return nil, err
		}
		return &dmtv1.JoinResponse{History: reply.History, ClusterId: reply.ClusterID, Precision: uint32(reply.Precision), Members: membersToProto(reply.Members)}, nil
	}, dmtv1connect.TrackerClient.Join)
}

// Remove removes a member from the cluster. If that is the leader, it steps down, and the retry reaches its successor.
func (s *Server) Remove(ctx context.Context, req *dmtv1.RemoveRequest) (*dmtv1.RemoveResponse, error) {
	return forward.AtLeader(ctx, s.forwarder, req, func(ctx context.Context, r *dmtv1.RemoveRequest) (*dmtv1.RemoveResponse, error) {
		if err := checkMemberID(r.GetId()); err != nil {
			return nil, err
		}
		if err := s.raftNode.Remove(ctx, r.GetId()); err != nil {
			return nil, err
		}
		return &dmtv1.RemoveResponse{}, nil
	}, dmtv1connect.TrackerClient.Remove)
}

// Transfer transfers leadership to the named member, or to any other voter if the request names no
// member.
func (s *Server) Transfer(ctx context.Context, req *dmtv1.TransferRequest) (*dmtv1.TransferResponse, error) {
	since, _ := api.RetryAge(api.RequestHeader(ctx))
	firstSentAt := time.Now().Add(-since)
	return forward.AtLeader(ctx, s.forwarder, req, func(ctx context.Context, r *dmtv1.TransferRequest) (*dmtv1.TransferResponse, error) {
		if id := r.GetId(); id != "" {
			if err := checkMemberID(id); err != nil {
				return nil, err
			}
		}
		if r.GetId() == "" && s.leadershipStartTime(ctx).After(firstSentAt) {
			// This member became the leader after the request first arrived. The request is
			// therefore a retry of a transfer that has succeeded.
			return &dmtv1.TransferResponse{LeaderId: s.raftNode.ID()}, nil
		}
		if err := s.raftNode.Transfer(ctx, r.GetId()); err != nil {
			return nil, err
		}
		return &dmtv1.TransferResponse{LeaderId: s.waitForNextLeader(ctx, r.GetId())}, nil
	}, dmtv1connect.TrackerClient.Transfer)
}

// leadershipStartTime returns the time at which this member, the current leader, became the leader.
// It returns the zero time if ctx ends first.
func (s *Server) leadershipStartTime(ctx context.Context) time.Time {
	for {
		v := s.forwarder.Leader()
		if v.ID == s.raftNode.ID() {
			return v.Since
		}
		select {
		case <-v.Changed.Done(): // the forwarder's view of the leader lags briefly behind Raft
		case <-ctx.Done():
			return time.Time{}
		}
	}
}

// waitForNextLeader returns the ID of the new leader after a leadership transfer, or "" if no new
// leader appears within forward.ProbeTimeout. The transfer has succeeded in both cases.
func (s *Server) waitForNextLeader(ctx context.Context, targetID string) string {
	ctx, cancel := context.WithTimeout(ctx, forward.ProbeTimeout)
	defer cancel()
	for {
		v := s.forwarder.Leader()
		// Just after the transfer, the forwarder's view may still show the previous leader.
		if v.ID != "" && (v.ID == targetID || targetID == "" && v.ID != s.raftNode.ID()) {
			return v.ID
		}
		select {
		case <-v.Changed.Done():
		case <-ctx.Done():
			return ""
		}
	}
}

// checkMemberID returns an error if id is not a valid member ID.
func checkMemberID(id string) error {
	// Member IDs have the same syntax as node names.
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

// discoveryNode adapts a member to discovery.Node.
type discoveryNode struct{ *raftfsm.Node }

func (n discoveryNode) Epoch() string { return n.Identity().History }
