package api

import (
	"fmt"
	"math"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// parseVote parses the weighting of a query. Empty strings give the defaults.
func parseVote(vote, maxShare string) (v window.Vote, share sketch.Billionths, err error) {
	if v, err = window.ParseVote(vote); err != nil || maxShare == "" {
		return v, 0, err
	}
	share, err = window.ParseShare(maxShare)
	return v, share, window.InField(err, "max_share")
}

// voteToRequest copies Vote and MaxShare from the query q to the request r. A field with the
// default value stays empty.
func voteToRequest(q window.Query, r *dmtv1.QueryRequest) {
	if q.Vote != window.PerValue {
		r.Vote = q.Vote.String()
	}
	if q.MaxShare != 0 {
		r.MaxShare = q.MaxShare.String()
	}
}

// voteToResponse copies the weighting of a to r, and leaves defaults unset.
func voteToResponse(a window.Answer, r *dmtv1.QueryResponse) {
	if a.Vote != window.PerValue {
		r.Vote = new(a.Vote.String())
	}
	if a.MaxShare != 0 {
		r.MaxShare = new(a.MaxShare.String())
	}
}

func votesToProto(v *window.Votes) *dmtv1.Votes {
	if v == nil {
		return nil
	}
	return &dmtv1.Votes{
		Node: v.Node, ValueShare: v.ValueShare, VoteShare: v.VoteShare,
		Capped: int32(min(v.Capped, math.MaxInt32)), Pooled: lists.Map(v.Pooled, estimateToProto),
	}
}

func votesFromProto(m *dmtv1.Votes) (*window.Votes, error) {
	if m == nil {
		return nil, nil
	}
	v := &window.Votes{Node: m.GetNode(), ValueShare: m.GetValueShare(), VoteShare: m.GetVoteShare(), Capped: int(m.GetCapped())}
	for _, s := range []struct {
		field string
		share float64
	}{{"value_share", v.ValueShare}, {"vote_share", v.VoteShare}} {
		if !(s.share >= 0 && s.share <= 1) {
			return nil, &window.InputError{Field: s.field, Reason: ReasonRange, Message: fmt.Sprintf("%v is not between 0 and 1", s.share)}
		}
	}
	var err error
	v.Pooled, err = listFromProto("pooled", m.GetPooled(), estimateFromProto)
	return v, err
}
