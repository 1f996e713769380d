// Package senders combines the outcome tables of all members, and applies the caller's token limits.
//
// A listing calls every member. Queries, the status and scrapes must not wait for a member, so they
// use a digest of the other members' notable rows, which is refreshed in the background.
package senders

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/peer"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// refreshInterval is the delay until a member warns of a problem that another member has seen.
	// Each refresh costs one call per member.
	refreshInterval = 5 * time.Second

	// responseTimeout is how long an unreachable member delays a listing.
	responseTimeout = 2 * time.Second

	// fetchTimeout bounds a fetch whose response has begun. A shorter time cuts off a large table on a narrow link. After
	// a longer one, the client of a listing would have given up.
	fetchTimeout = 8 * time.Second

	// maxQuotedRows bounds the rows that a warning or an error quotes.
	maxQuotedRows = 3
)

// View is one member's view of the outcomes in the cluster. It is safe for concurrent use.
type View struct {
	raftNode *raftfsm.Node
	peers    *peer.Pool
	table    *rejection.Table
	copies   atomic.Pointer[map[string]rowsByName] // notable rows by member ID; never modified
}

type rowsByName map[string][]*dmtv1.SenderOutcome

func indexByName(rows []*dmtv1.SenderOutcome) rowsByName {
	index := make(rowsByName)
	for _, r := range rows {
		index[r.GetName()] = append(index[r.GetName()], r)
	}
	return index
}

// find returns the rows of a name and those that may affect it, or all rows if name is empty.
func (r rowsByName) find(name string) []*dmtv1.SenderOutcome {
	if name == "" {
		return slices.Concat(slices.Collect(maps.Values(r))...)
	}

	rows := slices.Clip(r[rejection.RowName(name)])
	for _, unnamed := range r[""] {
		if rejection.MayAffect(unnamed, name) {
			rows = append(rows, unnamed)
		}
	}

	return rows
}

// New returns the View of the member that owns node and table.
func New(node *raftfsm.Node, peers *peer.Pool, table *rejection.Table) *View {
	v := &View{raftNode: node, peers: peers, table: table}
	v.copies.Store(new(map[string]rowsByName))
	return v
}

// Local returns rows of this member's table. Only a refresh asks for notable rows, and gets their digest.
func (v *View) Local(req *dmtv1.PeerSendersRequest) *dmtv1.PeerSendersResponse {
	rows := v.table.Rows(req.GetName(), req.GetNotableOnly())
	if req.GetNotableOnly() {
		rows = digest(rows)
	} else {
		if s, err := parseSearch(req.GetSearch()); err == nil { // a later release may know more patterns
			found, unsearchable := s.split(rows)
			rows = append(found, unsearchable...)
		}
		for _, r := range rows {
			r.NameFilter = nil // it is large, and has been applied
		}
	}
	return &dmtv1.PeerSendersResponse{Outcomes: rows, Since: timestamppb.New(v.table.Since())}
}

type memberTable struct {
	id       string
	response *dmtv1.PeerSendersResponse
	err      error
}

// fetchTables calls the other members concurrently.
func (v *View) fetchTables(ctx context.Context, req *dmtv1.PeerSendersRequest) []memberTable {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	req.ClusterId = v.raftNode.ClusterID()
	members := slices.DeleteFunc(v.raftNode.Members(), func(m raftfsm.Member) bool { return m.ID == v.raftNode.ID() })
	tables := make([]memberTable, len(members))
	var calls sync.WaitGroup
	for i, m := range members {
		calls.Go(func() {
			ctx, abandon := context.WithCancel(ctx)
			defer abandon()
			silence := time.AfterFunc(responseTimeout, abandon)
			defer silence.Stop()
			ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotFirstResponseByte: func() { silence.Stop() }})

			response, err := v.peers.Senders(ctx, m.Address, req)
			tables[i] = memberTable{m.ID, response, err}
		})
	}
	calls.Wait()
	return tables
}

// Run refreshes the copies of the other members' rows until ctx ends.
func (v *View) Run(ctx context.Context) {
	for throttle.Sleep(ctx, refreshInterval) {
		copies := make(map[string]rowsByName)
		for _, t := range v.fetchTables(ctx, &dmtv1.PeerSendersRequest{NotableOnly: true}) {
			if t.err != nil { // List reports such a member
				copies[t.id] = (*v.copies.Load())[t.id]
				continue
			}
			copies[t.id] = indexByName(t.response.GetOutcomes())
		}
		v.copies.Store(&copies)
	}
}

// List returns the merged rows of all members that a search finds, or a *window.InputError.
func (v *View) List(ctx context.Context, search *dmtv1.SendersRequest) (*dmtv1.SendersResponse, error) {
	s, err := parseSearch(search)
	if err != nil {
		return nil, err
	}

	req := &dmtv1.PeerSendersRequest{Search: search}
	res := &dmtv1.SendersResponse{}
	var rows []*dmtv1.SenderOutcome
	for _, t := range append(v.fetchTables(ctx, req), memberTable{id: v.raftNode.ID(), response: v.Local(req)}) {
		member := &dmtv1.SendersMember{Id: t.id, State: "ok", Since: t.response.GetSince()}
		if t.err != nil {
			member.State = "unreachable"
			rows = append(rows, (*v.copies.Load())[t.id].find("")...)
		}
		res.Members = append(res.Members, member)
		rows = append(rows, t.response.GetOutcomes()...)
	}
	slices.SortFunc(res.Members, func(a, b *dmtv1.SendersMember) int { return strings.Compare(a.GetId(), b.GetId()) })

	res.Outcomes, res.UnsearchableRows = s.runForCaller(auth.CallerOf(ctx), rows)
	return res, nil
}

// runForCaller is run with merged rows. It first removes the rows that the caller may not see, so that they cannot
// influence the result.
func (s search) runForCaller(caller *auth.Caller, rows []*dmtv1.SenderOutcome) (found []*dmtv1.SenderOutcome, unsearchableCount *uint32) {
	// A token with limits sees a row without a name only as a part of one of its names, and never learns its nodes.
	var owner string
	canSee := func(name string) bool { return caller.CanSee(window.Metric(name)) }
	if i := slices.IndexFunc(s.names, canSee); i >= 0 && s.pattern == nil && s.node.text == "" {
		owner = s.names[i]
	}

	if caller.Scoped {
		rows = slices.DeleteFunc(rows, func(r *dmtv1.SenderOutcome) bool {
			if r.GetName() == "" {
				return owner == "" || !rejection.MayAffect(r, owner)
			}
			return !canSee(r.GetName())
		})
	}

	found, unsearchable := s.run(rows)
	return mergeVisibleRows(caller, owner, found), &unsearchable
}

// Merge adds up the rows of several clusters, and sorts them by importance.
func Merge(rows []*dmtv1.SenderOutcome) []*dmtv1.SenderOutcome {
	return mergeVisibleRows(new(auth.Caller), "", rows)
}

// mergeVisibleRows adds up the rows that the caller may see, and sorts them by importance. It does
// not modify its input. Only metric limits matter, because a token that reads has no node limits.
// A row without a name is taken to belong to name, for which the rows were selected.
func mergeVisibleRows(caller *auth.Caller, name string, rows []*dmtv1.SenderOutcome) (merged []*dmtv1.SenderOutcome) {
	indexByKey := make(map[[5]string]int)
	for _, r := range rows {
		if owner := cmp.Or(r.GetName(), name); caller.Scoped && (owner == "" || !caller.CanSee(window.Metric(owner))) {
			continue
		}
		r = proto.CloneOf(r)
		r.NameFilter = nil
		r.Continuing = isContinuing(r)
		if caller.Scoped {
			redact(r)
		}
		key := [5]string{r.GetName(), r.GetOutcome(), r.GetReason(), r.GetEffect()}
		if api.IsWrongClock(r) || api.IsNodeLoss(r.GetOutcome(), r.GetReason()) {
			key[4] = r.GetNode()
		}
		if i, ok := indexByKey[key]; ok {
			merged[i] = api.MergeOutcomes(merged[i], r)
		} else {
			indexByKey[key], merged = len(merged), append(merged, r)
		}
	}
	ranks := make(map[*dmtv1.SenderOutcome]int, len(merged))
	for _, r := range merged {
		isLoss := r.GetEffect() == outcome.Loss.String()
		ranks[r] = slices.Index([]bool{
			r.GetContinuing(), isRecentProblem(r) && isLoss, isRecentProblem(r), api.IsProblem(r), !api.IsRoutine(r), true,
		}, true)
	}
	slices.SortFunc(merged, func(a, b *dmtv1.SenderOutcome) int {
		return cmp.Or(ranks[a]-ranks[b], strings.Compare(a.GetName(), b.GetName()),
			strings.Compare(a.GetOutcome(), b.GetOutcome()), strings.Compare(a.GetReason(), b.GetReason()),
			strings.Compare(a.GetNode(), b.GetNode()))
	})
	return merged
}

// redact removes the parts of a row that can tell a token with limits about other metrics.
func redact(r *dmtv1.SenderOutcome) {
	isShared := r.GetName() == ""
	if isShared {
		r.Metric = ""
		r.Node = ""
		r.Nodes = nil
		r.LagMs = nil
		r.AffectedNames = nil
	}

	quotesOnlySizes := isShared && r.GetReason() == api.ReasonTooLarge
	if r.GetOutcome() == outcome.Rejected.String() && !quotesOnlySizes {
		r.Remedy = "the error can name other metrics, so only a token without limits may read it"
	}
}

// isContinuing checks the time again, because the row may be an old copy from an unreachable member.
func isContinuing(r *dmtv1.SenderOutcome) bool {
	return r.GetContinuing() && time.Since(r.GetLast().AsTime()) < api.MaxLossGap
}

func isRecentProblem(r *dmtv1.SenderOutcome) bool {
	return api.IsProblem(r) && time.Since(r.GetLast().AsTime()) < rejection.Recent
}

// notableRows returns the merged notable rows that keep accepts, without calling a member.
func (v *View) notableRows(ctx context.Context, name string, keep func(*dmtv1.SenderOutcome) bool) []*dmtv1.SenderOutcome {
	rows := v.table.Rows(name, true)
	for _, member := range *v.copies.Load() {
		rows = append(rows, member.find(name)...)
	}
	return mergeVisibleRows(auth.CallerOf(ctx), name, slices.DeleteFunc(rows, func(r *dmtv1.SenderOutcome) bool { return !keep(r) }))
}

// Warnings returns the warnings for a query of a metric name. They contain no counts or times, so
// that a lasting problem does not change the result of a watch.
func (v *View) Warnings(ctx context.Context, name string) (warnings []string) {
	rows := v.notableRows(ctx, name, isRecentProblem)
	for _, r := range rows[:min(len(rows), maxQuotedRows)] {
		var text string
		switch {
		case r.GetRequests() > 0:
			text = fmt.Sprintf("may lack values: recent requests were rejected whole (%s)", r.GetReason())
		case r.GetName() == "":
			text = fmt.Sprintf("%s: it may be among many names whose recent points have the outcome %s (%s)",
				describeConsequence(r), r.GetOutcome(), r.GetReason())
		default:
			text = fmt.Sprintf("%s: recent points have the outcome %s (%s)", describeConsequence(r), r.GetOutcome(), r.GetReason())
		}
		warnings = append(warnings, fmt.Sprintf(`%s %s; see "dmt senders %[1]s"`, cmp.Or(r.GetName(), name), text))
	}
	return warnings
}

// IsLossWarning reports whether one of View.Warnings states a certain loss, also after a gateway's prefix.
func IsLossWarning(warning string) bool { return strings.Contains(warning, " lacks values") }

// describeConsequence returns the effect of a problem on the count of its metric name.
func describeConsequence(r *dmtv1.SenderOutcome) string {
	isLoss := r.GetEffect() == outcome.Loss.String()
	switch {
	case r.GetOutcome() == outcome.Dropped.String() && !isLoss, r.GetName() == "" && isLoss:
		return "may lack values"
	// Old totals may have been counted before the conflict was noticed.
	case r.GetReason() == stream.ReasonConflict.Code, r.GetReason() == intake.ReasonSharedStream:
		return "lacks values, and its count may also be too high"
	case isLoss:
		return "lacks values"
	}
	return "may be miscounted"
}

// ExplainUnknown quotes the rows of a metric name that has no values. It returns "" if there are none.
func (v *View) ExplainUnknown(ctx context.Context, name string) string {
	rows := v.notableRows(ctx, name, func(r *dmtv1.SenderOutcome) bool { return r.GetRequests() == 0 || isRecentProblem(r) })
	if len(rows) == 0 {
		return ""
	}
	var quotes []string
	for _, r := range rows[:min(len(rows), maxQuotedRows)] {
		cause := r.GetReason()
		if r.GetRemedy() != "" {
			cause += ": " + r.GetRemedy()
		}
		amount := fmt.Sprint(r.GetPoints())
		if r.GetRequests() > 0 {
			amount = "possibly some in requests that were"
		} else if r.GetName() == "" {
			amount = "possibly some that were"
		}
		quotes = append(quotes, fmt.Sprintf("%s %s (%s)", amount, r.GetOutcome(), cause))
	}
	return fmt.Sprintf(`"dmt senders %s" lists these points: %s`, name, strings.Join(quotes, ", "))
}

// ContinuingLoss returns the sorted names that keep losing values, if the caller may read. The empty
// name stands for the rows without a name.
func (v *View) ContinuingLoss(ctx context.Context) (names []string) {
	if auth.CallerOf(ctx).Require(route.Read) != nil {
		return nil
	}
	for _, r := range v.notableRows(ctx, "", isContinuing) {
		names = append(names, r.GetName())
	}
	return slices.Compact(names)
}
