package client

import (
	"context"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// KeptTier describes the retention of a tier before and after a change. The fields that begin with
// Was hold the state before the change. An empty duration means unlimited retention.
type KeptTier struct {
	Tier
	// NodeFrom and FleetFrom are the retention cutoffs of node rows and fleet rows. They are zero
	// if no bucket has ever expired.
	NodeFrom, FleetFrom time.Time

	Was                       Tier
	WasNodeFrom, WasFleetFrom time.Time
}

// Retention returns the retention of each tier, finest first.
//
// With a non-empty argument, it previews SetRetention without changing anything. The argument is
// "standard", "forever", or one line per tier. SetRetention would at once hide each tier's data
// between KeptTier.WasNodeFrom and KeptTier.NodeFrom.
func (c *Client) Retention(ctx context.Context, retention string) ([]KeptTier, error) {
	r, err := callUnary(ctx, c, (*member).Retention, &dmtv1.RetentionRequest{Retention: retention})
	return keptTiersFromProto(r), err
}

// SetRetention changes the retention and returns the old and new state of each tier. A shorter
// retention hides the expired data at once and deletes it later. A longer retention does not
// restore expired data.
func (c *Client) SetRetention(ctx context.Context, retention string) ([]KeptTier, error) {
	r, err := callUnary(ctx, c, (*member).SetRetention, &dmtv1.SetRetentionRequest{Retention: retention})
	return keptTiersFromProto(r), err
}

func keptTiersFromProto(r *dmtv1.RetentionResponse) []KeptTier {
	var tiers []KeptTier
	for _, t := range r.GetTiers() {
		tiers = append(tiers, KeptTier{
			Tier:     Tier{Width: t.GetWidth(), KeepNode: t.GetKeepNode(), KeepFleet: t.GetKeepFleet()},
			NodeFrom: api.TimeOrZero(t.GetNodeFrom()), FleetFrom: api.TimeOrZero(t.GetFleetFrom()),
			Was:         Tier{Width: t.GetWidth(), KeepNode: t.GetWasKeepNode(), KeepFleet: t.GetWasKeepFleet()},
			WasNodeFrom: api.TimeOrZero(t.GetWasNodeFrom()), WasFleetFrom: api.TimeOrZero(t.GetWasFleetFrom()),
		})
	}
	return tiers
}

// Clock describes the log clock of a cluster and the wall clocks of its members.
type Clock struct {
	Log time.Time // the log clock
	// Expiry is the expiry clock, from which the retention cutoffs are computed. It normally equals
	// the log clock. After a jump it is paused at its earlier value, and Held is set.
	Expiry time.Time
	Held   bool // the log clock has jumped, and expiry is suspended until AcceptClock

	// MembersClock is the median wall clock of a quorum, or zero without a quorum.
	MembersClock time.Time
	Members      []Member // sorted by ID
}

// Clock returns the state of the cluster's clocks.
func (c *Client) Clock(ctx context.Context) (*Clock, error) {
	return clockFromProto(callUnary(ctx, c, (*member).Clock, &dmtv1.ClockRequest{}))
}

// AcceptClock confirms a jump of the log clock, so that expiry resumes and deletes the data that is
// now too old. It does nothing if there was no jump.
func (c *Client) AcceptClock(ctx context.Context) (*Clock, error) {
	return clockFromProto(callUnary(ctx, c, (*member).AcceptClock, &dmtv1.AcceptClockRequest{}))
}

// SetClock moves the log clock back to t when it is ahead of the members' clocks. The cluster
// rejects the request if it could lose or duplicate values.
func (c *Client) SetClock(ctx context.Context, t time.Time) (*Clock, error) {
	return clockFromProto(internalClient{c}.SetClock(ctx, t))
}

func (c internalClient) SetClock(ctx context.Context, t time.Time) (*dmtv1.ClockResponse, error) {
	return callUnary(ctx, c.Client, (*member).SetClock, &dmtv1.SetClockRequest{Time: t.UTC().Format(time.RFC3339)})
}

func clockFromProto(r *dmtv1.ClockResponse, err error) (*Clock, error) {
	if err != nil {
		return nil, err
	}
	return &Clock{
		Log: api.TimeOrZero(r.GetClock()), Expiry: api.TimeOrZero(r.GetExpiryClock()), Held: r.GetHeld(),
		MembersClock: api.TimeOrZero(r.GetMembersClock()), Members: membersFromProto(r.GetMembers()),
	}, nil
}
