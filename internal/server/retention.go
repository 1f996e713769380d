package server

import (
	"context"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/timetext"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Retention returns the retention of each tier. If the request proposes a retention, the response
// previews its effect without applying it.
func (s *Server) Retention(ctx context.Context, req *dmtv1.RetentionRequest) (*dmtv1.RetentionResponse, error) {
	return forward.AtLeader(ctx, s.forwarder, req, func(_ context.Context, r *dmtv1.RetentionRequest) (*dmtv1.RetentionResponse, error) {
		var tiers window.Tiers
		if text := r.GetRetention(); text != "" {
			var err error
			if tiers, err = window.ParseTiers(text); err != nil {
				return nil, err
			}
		}
		return s.describeRetention(tiers)
	}, dmtv1connect.TrackerClient.Retention)
}

// SetRetention changes the retention of the tiers. It is idempotent.
func (s *Server) SetRetention(ctx context.Context, req *dmtv1.SetRetentionRequest) (*dmtv1.RetentionResponse, error) {
	return forward.AtLeader(ctx, s.forwarder, req, func(ctx context.Context, r *dmtv1.SetRetentionRequest) (*dmtv1.RetentionResponse, error) {
		if r.GetRetention() == "" {
			return nil, &window.InputError{Field: "retention", Reason: api.ReasonEmpty, Message: "must be standard, forever or a list of tiers"}
		}
		tiers, err := window.ParseTiers(r.GetRetention())
		if err != nil {
			return nil, err
		}
		before, err := s.describeRetention(tiers)
		if err != nil {
			return nil, err
		}
		if err := s.raftNode.SetRetention(ctx, tiers); err != nil {
			return nil, err
		}
		s.log.Info("retention changed", "retention", tiers.String())
		after, err := s.describeRetention(nil)
		if err != nil {
			return nil, err
		}
		for i, t := range after.Tiers {
			was := before.Tiers[i]
			t.WasKeepNode, t.WasKeepFleet, t.WasNodeFrom, t.WasFleetFrom = was.WasKeepNode, was.WasKeepFleet, was.WasNodeFrom, was.WasFleetFrom
		}
		return after, nil
	}, dmtv1connect.TrackerClient.SetRetention)
}

// describeRetention compares the current retention with the proposed tiers. If tiers is nil, it
// describes only the current retention.
func (s *Server) describeRetention(tiers window.Tiers) (*dmtv1.RetentionResponse, error) {
	current, currentCutoffs, proposedCutoffs, err := s.raftNode.Store().Retention(tiers)
	if err != nil {
		return nil, err
	}
	if tiers == nil {
		tiers = current
	}
	res := &dmtv1.RetentionResponse{}
	before, after := api.TiersToProto(current), api.TiersToProto(tiers)
	for i := range after {
		res.Tiers = append(res.Tiers, &dmtv1.KeptTier{
			Width: after[i].Width, KeepNode: after[i].KeepNode, KeepFleet: after[i].KeepFleet,
			NodeFrom: cutoffToProto(proposedCutoffs[i].Node), FleetFrom: cutoffToProto(proposedCutoffs[i].Fleet),
			WasKeepNode: before[i].KeepNode, WasKeepFleet: before[i].KeepFleet,
			WasNodeFrom: cutoffToProto(currentCutoffs[i].Node), WasFleetFrom: cutoffToProto(currentCutoffs[i].Fleet),
		})
	}
	return res, nil
}

func cutoffToProto(unix int64) *timestamppb.Timestamp {
	if unix <= window.MinTime {
		return nil
	}
	return api.TimeToProto(unix)
}

// Clock returns the log clock and the clock skew of each member.
func (s *Server) Clock(ctx context.Context, req *dmtv1.ClockRequest) (*dmtv1.ClockResponse, error) {
	return forward.AtLeader(ctx, s.forwarder, req, func(context.Context, *dmtv1.ClockRequest) (*dmtv1.ClockResponse, error) {
		return s.clockResponse()
	}, dmtv1connect.TrackerClient.Clock)
}

// AcceptClock accepts a jump of the log clock, which resumes the expiry of old data.
func (s *Server) AcceptClock(ctx context.Context, req *dmtv1.AcceptClockRequest) (*dmtv1.ClockResponse, error) {
	return forward.AtLeader(ctx, s.forwarder, req, func(ctx context.Context, _ *dmtv1.AcceptClockRequest) (*dmtv1.ClockResponse, error) {
		if err := s.raftNode.AcceptClock(ctx); err != nil {
			return nil, err
		}
		s.log.Info("log clock jump accepted", "clock_ms", s.raftNode.ClockMs())
		return s.clockResponse()
	}, dmtv1connect.TrackerClient.AcceptClock)
}

// SetClock sets the log clock back.
func (s *Server) SetClock(ctx context.Context, req *dmtv1.SetClockRequest) (*dmtv1.ClockResponse, error) {
	at, err := timetext.Parse(req.GetTime(), s.raftNode.Now())
	if err != nil {
		return nil, s.errMapper.Map(window.InField(err, "time"))
	}
	// Resolve a relative time once, by the clock of the member that received the request, so that
	// all retries set the same time.
	req.Time = time.Unix(at, 0).UTC().Format(time.RFC3339)
	return forward.AtLeader(ctx, s.forwarder, req, func(ctx context.Context, _ *dmtv1.SetClockRequest) (*dmtv1.ClockResponse, error) {
		if err := s.raftNode.SetClock(ctx, at*1000); err != nil {
			return nil, err
		}
		s.log.Warn("log clock set back", "clock_ms", s.raftNode.ClockMs())
		return s.clockResponse()
	}, dmtv1connect.TrackerClient.SetClock)
}

func (s *Server) clockResponse() (*dmtv1.ClockResponse, error) {
	if _, ok := s.raftNode.Store().Cluster(); !ok {
		return nil, storage.ErrNotInitialised
	}
	c := s.raftNode.Clock()
	res := &dmtv1.ClockResponse{
		Clock: clockToProto(c.LogMs), ExpiryClock: clockToProto(c.ExpiryMs), Held: c.Held, Members: membersToProto(s.raftNode.Members()),
	}
	if c.Known {
		res.MembersClock = clockToProto(c.QuorumMs)
	}
	return res, nil
}
