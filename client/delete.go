package client

import (
	"context"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// Deletion says what was counted by mistake.
type Deletion struct {
	Metric string
	// Nodes are names or globs, a union. None means every node.
	Nodes []string
	// NodeSyntax says which of them are names. Use window.LiteralNodes for names that
	// come from data.
	NodeSyntax window.NodeSyntax
	// Span is the time the values were measured in. The zero Span is all time; of
	// every node, it is the whole metric, which goes as if it had never been.
	Span window.Span
	// Outward widens a span that cuts buckets of the finest tier that keeps single
	// nodes there. Without it such a span is refused, unless it ends in the present.
	Outward bool
}

// Deleted says what was deleted.
type Deleted struct {
	// From and To are the span; a zero time is an open end.
	From, To time.Time
	Values   uint64 // that are counted no more
	Aside    uint64 // that were quarantined, and are deleted too
	Rows     uint64 // sketches of one node and one bucket that they were in
	Nodes    int    // that had any
	// Lost are the spans whose answers for all nodes together come from wider
	// buckets than before: what was finer could not be told apart by node.
	Lost []LostResolution
	// AppliedIndex is the log index of the delete.
	AppliedIndex uint64
	// Uncounted says that it was not counted in time what the delete took away, or that
	// the member which knew it was started again before it could answer. Values, Rows,
	// Nodes and Lost may then be too small.
	Uncounted bool
	// Matches has an entry for each of the request's nodes that was read as a pattern, or
	// that matches no node of the metric.
	Matches []window.NodeMatch
}

// LostResolution is a span and the finest buckets that are left of it.
type LostResolution struct {
	From, To time.Time
	Width    string
}

// Delete takes away what was counted so far for some nodes of a metric in a span,
// for good; what is answered afterwards is what a cluster answers that never got
// it. Recorders do not count it again. What is not there is no error. A call whose
// answer is lost is repeated: it then deletes what was counted until the last try,
// and tells of all of them. A *RefusedError with reason "not_aligned" names in
// its Limit the span that can be deleted. One with reason "member_too_old" says that the
// members cannot tell a name such as worker[1] from a pattern: set NodeSyntax.
func (c *Client) Delete(ctx context.Context, d Deletion) (*Deleted, error) {
	metric, err := window.ParseMetric(d.Metric)
	if err != nil {
		return nil, refusal(err, ReasonBadMetric)
	}
	all, err := d.NodeSyntax.Check(d.Nodes)
	if err != nil {
		return nil, refusal(err, "")
	}
	report, err := c.resolveNodes(ctx, &d)
	if err != nil {
		return nil, err
	}
	request := &dmtv1.DeleteRequest{Metric: string(metric), Align: d.align()}
	request.Nodes, request.NodeSyntax = api.NodesToProto(d.NodeSyntax, d.Nodes)
	request.Last, request.From, request.To = d.times()
	request.WholeMetric = d.Span.IsAll() && all
	r, err := call(ctx, c, (*member).Delete, request)
	if err != nil {
		return nil, err
	}
	done := deletedFrom(r)
	done.Aside = r.GetAside()
	report(done)
	return done, nil
}

func (d *Deletion) align() string {
	if d.Outward {
		return window.Outward.String()
	}
	return ""
}

// times writes the span as requests have it.
func (d *Deletion) times() (last, from, to string) {
	if last, ok := d.Span.Relative(); ok {
		return window.FormatDuration(last), "", ""
	}
	if d.Span.IsAll() {
		return "", "", ""
	}
	if d.Span.From != window.MinTime {
		from = window.FormatTime(d.Span.From)
	}
	if d.Span.To != window.MaxTime {
		to = window.FormatTime(d.Span.To)
	}
	return "", from, to
}

// taken is what an answer says of values that were taken out of a metric.
type taken interface {
	GetFrom() *timestamppb.Timestamp
	GetTo() *timestamppb.Timestamp
	GetValues() uint64
	GetRows() uint64
	GetNodes() int32
	GetLost() []*dmtv1.LostResolution
	GetAppliedIndex() uint64
	GetUncounted() bool
	GetMatches() *dmtv1.NodeMatches
}

func deletedFrom(r taken) *Deleted {
	done := &Deleted{
		From: openTime(r.GetFrom()), To: openTime(r.GetTo()),
		Values: r.GetValues(), Rows: r.GetRows(), Nodes: int(r.GetNodes()), AppliedIndex: r.GetAppliedIndex(), Uncounted: r.GetUncounted(),
		Matches: api.NodeMatchesFromProto(r.GetMatches()),
	}
	for _, l := range r.GetLost() {
		done.Lost = append(done.Lost, LostResolution{l.GetFrom().AsTime(), l.GetTo().AsTime(), l.GetWidth()})
	}
	return done
}

// openTime is the zero time for an end that is left out.
func openTime(t *timestamppb.Timestamp) time.Time {
	if t == nil {
		return time.Time{}
	}
	return t.AsTime()
}
