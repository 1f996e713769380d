package server

import (
	"context"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Retention says what is kept how long, or what another retention would hide.
func (s *Server) Retention(ctx context.Context, req *connect.Request[dmtv1.RetentionRequest]) (*connect.Response[dmtv1.RetentionResponse], error) {
	return forward.AtLeader(ctx, s.forwarder, req, func(_ context.Context, r *dmtv1.RetentionRequest) (*dmtv1.RetentionResponse, error) {
		var tiers window.Tiers
		if text := r.GetRetention(); text != "" {
			var err error
			if tiers, err = window.ParseTiers(text); err != nil {
				return nil, err
			}
		}
		return s.retention(tiers)
	}, dmtv1connect.TrackerClient.Retention)
}

// SetRetention changes what is kept how long. Repeating it changes nothing more.
func (s *Server) SetRetention(ctx context.Context, req *connect.Request[dmtv1.SetRetentionRequest]) (*connect.Response[dmtv1.RetentionResponse], error) {
	return forward.AtLeader(ctx, s.forwarder, req, func(ctx context.Context, r *dmtv1.SetRetentionRequest) (*dmtv1.RetentionResponse, error) {
		if r.GetRetention() == "" {
			return nil, &window.InputError{Field: "retention", Reason: api.ReasonEmpty, Message: "neither standard nor forever nor tiers"}
		}
		tiers, err := window.ParseTiers(r.GetRetention())
		if err != nil {
			return nil, err
		}
		before, err := s.retention(tiers)
		if err != nil {
			return nil, err
		}
		if err := s.node.SetRetention(ctx, tiers); err != nil {
			return nil, err
		}
		s.log.Info("retention changed", "retention", tiers.String())
		after, err := s.retention(nil)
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

// retention describes the tiers as they would be; nil leaves them as they are.
func (s *Server) retention(tiers window.Tiers) (*dmtv1.RetentionResponse, error) {
	current, now, then, err := s.node.Store().Retention(tiers)
	if err != nil {
		return nil, err
	}
	if tiers == nil {
		tiers = current
	}
	res := &dmtv1.RetentionResponse{}
	was, will := api.TiersToProto(current), api.TiersToProto(tiers)
	for i := range will {
		res.Tiers = append(res.Tiers, &dmtv1.KeptTier{
			Width: will[i].Width, KeepNode: will[i].KeepNode, KeepFleet: will[i].KeepFleet,
			NodeFrom: keptFrom(then[i].Node), FleetFrom: keptFrom(then[i].Fleet),
			WasKeepNode: was[i].KeepNode, WasKeepFleet: was[i].KeepFleet,
			WasNodeFrom: keptFrom(now[i].Node), WasFleetFrom: keptFrom(now[i].Fleet),
		})
	}
	return res, nil
}

func keptFrom(unix int64) *timestamppb.Timestamp {
	if unix <= window.MinTime {
		return nil
	}
	return api.TimeToProto(unix)
}

// Clock says how the log clock and the members' clocks stand.
func (s *Server) Clock(ctx context.Context, req *connect.Request[dmtv1.ClockRequest]) (*connect.Response[dmtv1.ClockResponse], error) {
	return forward.AtLeader(ctx, s.forwarder, req, func(context.Context, *dmtv1.ClockRequest) (*dmtv1.ClockResponse, error) {
		return s.clock()
	}, dmtv1connect.TrackerClient.Clock)
}

// AcceptClock lets expiry go on after a jump of the log clock.
func (s *Server) AcceptClock(ctx context.Context, req *connect.Request[dmtv1.AcceptClockRequest]) (*connect.Response[dmtv1.ClockResponse], error) {
	return forward.AtLeader(ctx, s.forwarder, req, func(ctx context.Context, _ *dmtv1.AcceptClockRequest) (*dmtv1.ClockResponse, error) {
		if err := s.node.AcceptClock(ctx); err != nil {
			return nil, err
		}
		s.log.Info("clock accepted", "clock_ms", s.node.ClockMs())
		return s.clock()
	}, dmtv1connect.TrackerClient.AcceptClock)
}

// SetClock puts the log clock back.
func (s *Server) SetClock(ctx context.Context, req *connect.Request[dmtv1.SetClockRequest]) (*connect.Response[dmtv1.ClockResponse], error) {
	at, err := window.ParseTime(req.Msg.GetTime(), s.node.Now())
	if err != nil {
		return nil, s.errs.Map(window.InField(err, "time"))
	}
	// Ages count from the clock of the member that was asked, once.
	req.Msg.Time = time.Unix(at, 0).UTC().Format(time.RFC3339)
	return forward.AtLeader(ctx, s.forwarder, req, func(ctx context.Context, _ *dmtv1.SetClockRequest) (*dmtv1.ClockResponse, error) {
		if err := s.node.SetClock(ctx, at*1000); err != nil {
			return nil, err
		}
		s.log.Warn("clock put back", "clock_ms", s.node.ClockMs())
		return s.clock()
	}, dmtv1connect.TrackerClient.SetClock)
}

func (s *Server) clock() (*dmtv1.ClockResponse, error) {
	if _, ok := s.node.Store().Cluster(); !ok {
		return nil, storage.ErrNotInitialised
	}
	c := s.node.Clock()
	res := &dmtv1.ClockResponse{
		Clock: clockToProto(c.LogMs), ExpiryClock: clockToProto(c.ExpiryMs), Held: c.Held, Members: membersToProto(s.node.Members()),
	}
	if c.Known {
		res.MembersClock = clockToProto(c.QuorumMs)
	}
	return res, nil
}
