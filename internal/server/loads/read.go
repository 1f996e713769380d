// Package loads serves the ledger of loads, which cmd/dmt/internal/load/DESIGN.md describes.
package loads

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/ledger"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxRecords limits the records of a request, each of which may have 64 KiB.
	maxRecords = 64

	// maxOpenRuns bounds the runs of a node during a read. With fewer, gaps are closed that the result could have kept.
	maxOpenRuns = 1024
)

func recordKey(name string, id uint64) storage.MarkKey {
	return storage.LedgerKey(fmt.Sprintf("%s record %x", name, id))
}

func nodeKey(name, node string) storage.MarkKey { return storage.LedgerKey(name + " node " + node) }

// checkRequest returns an error unless the caller may write some nodes of a name, and the lists of the request are valid.
func checkRequest(ctx context.Context, name string, nodes []string, recordIDs, labels []uint64) error {
	metric, err := window.ParseMetric(name)
	if err != nil {
		return window.InField(err, "name")
	}
	if metric.Name() != name {
		return &window.InputError{Field: "name", Reason: window.ReasonConflict, Message: "must have no labels"}
	}

	caller := auth.CallerOf(ctx)
	if caller.Scoped && !caller.CanSee(metric) {
		return api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonLimited, "", ""), "the token %q may not write metric %.300q", caller.Name, name)
	}
	for _, node := range nodes {
		if err := cmp.Or(window.CheckNode(node), caller.CheckWrite(name, node)); err != nil {
			return err
		}
	}

	return cmp.Or(
		checkSet("nodes", nodes, ledger.MaxNodes), checkSet("records", recordIDs, maxRecords), checkCount("labels", len(labels), ledger.MaxLabels))
}

func checkCount(field string, count, limit int) error {
	if count <= limit {
		return nil
	}
	return &window.InputError{Field: field, Reason: window.ReasonTooMany, Limit: fmt.Sprint(limit), Message: fmt.Sprintf("at most %d are accepted", limit)}
}

// checkSet rejects a repeated key, because its second change would replace the first.
func checkSet[T cmp.Ordered](field string, keys []T, limit int) error {
	if len(slices.Compact(slices.Sorted(slices.Values(keys)))) < len(keys) {
		return &window.InputError{Field: field, Reason: window.ReasonConflict, Message: "must list each only once"}
	}
	return checkCount(field, len(keys), limit)
}

// checkSpan rejects a span that is empty or far outside the valid times. A bucket may reach a little beyond them.
func checkSpan(span window.Span) error {
	if 2*window.MinTime <= span.From && span.From < span.To && span.To <= 2*window.MaxTime {
		return nil
	}
	return &window.InputError{Field: "to", Reason: window.ReasonRange, Message: "must be after from, and both must be Unix seconds"}
}

func (s *Service) checkFormat() error {
	if s.node.FormatEnabled(storage.ClusterFormat11) {
		return nil
	}
	return api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonMemberTooOld, "members", ""),
		"the ledger of loads needs cluster format %d", storage.ClusterFormat11)
}

// Read implements the RPC ReadLoads.
func (s *Service) Read(ctx context.Context, req *dmtv1.ReadLoadsRequest) (*dmtv1.ReadLoadsResponse, error) {
	if err := checkRequest(ctx, req.GetName(), req.GetNodes(), req.GetRecordIds(), req.GetLabels()); err != nil {
		return nil, err
	}
	span := window.Span{From: max(req.GetFrom(), window.MinTime), To: min(req.GetTo(), window.MaxTime)}
	if err := checkSpan(span); err != nil && len(req.GetNodes()) > 0 {
		return nil, err
	}

	if err := s.reader.Await(ctx, query.Freshness{Level: window.Linearizable}); err != nil {
		return nil, err
	}

	res := &dmtv1.ReadLoadsResponse{ClockMs: s.node.Now().UnixMilli()}
	res.Nodes = lists.Map(req.GetNodes(), func(string) *dmtv1.NodeCovers { return new(dmtv1.NodeCovers) })
	if !req.GetIgnoreLedger() {
		if err := s.readLedger(ctx, req, span, res); err != nil {
			return nil, err
		}
	}

	// The values come after the covers. A load in between then changes a version, which fails the caller's write.
	return res, s.addBuckets(ctx, req, span, res)
}

func (s *Service) readLedger(ctx context.Context, req *dmtv1.ReadLoadsRequest, span window.Span, res *dmtv1.ReadLoadsResponse) error {
	if err := s.checkFormat(); err != nil {
		return err
	}

	name, ids := req.GetName(), req.GetRecordIds()
	keys := lists.Map(ids, func(id uint64) storage.MarkKey { return recordKey(name, id) })
	for _, node := range req.GetNodes() {
		keys = append(keys, nodeKey(name, node))
	}
	marks, err := s.node.Store().CurrentMarks(ctx, keys)
	if err != nil {
		return err
	}

	for i, m := range marks[:len(ids)] {
		record := &dmtv1.LoadRecord{Id: ids[i], Version: m.Before}
		if len(m.Value) > 0 {
			record.IsBrief, record.Value = m.Value[0] == isBrief, m.Value[1:]
		}
		res.Records = append(res.Records, record)
	}

	days := span.Outward(window.Day)
	for i, m := range marks[len(ids):] {
		covers, err := parseCovers(m.Value)
		if err != nil {
			return err
		}
		res.Nodes[i].Version = m.Before
		res.Nodes[i].Covers = slices.DeleteFunc(covers, func(c *dmtv1.Cover) bool {
			return !ledger.SpanOf(c).Overlaps(days) || ledger.Differ(c.GetLabels(), req.GetLabels())
		})
	}

	// The serial comes after the records, so that it is at least theirs.
	after := int64(math.MaxInt64)
	if req.DeletesAfter != nil {
		after = req.GetDeletesAfter()
	}
	res.Serial, res.DeletedMs, err = s.node.Store().DeletesSince(ctx, name, after, func(serial int64, deleted window.Span, hidden []byte) {
		if deleted.Overlaps(span) {
			res.Deletes = append(res.Deletes, &dmtv1.PastDelete{Serial: serial, Deletion: hidden})
		}
	})
	return err
}

// parseCovers decodes the record of a node. It drops unknown fields, with which a caller could fill that for good.
func parseCovers(value []byte) ([]*dmtv1.Cover, error) {
	if len(value) == 0 {
		return nil, nil
	}

	var coverage dmtv1.Coverage
	if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(value[1:], &coverage); err != nil {
		return nil, fmt.Errorf("decode the covers of a node: %w", err)
	}
	return coverage.GetCovers(), nil
}

// addBuckets sets the fields of res that depend on the stored values.
func (s *Service) addBuckets(ctx context.Context, req *dmtv1.ReadLoadsRequest, span window.Span, res *dmtv1.ReadLoadsResponse) (err error) {
	// The first load of a day records its other values, so later ones need to look only at their own time.
	searched := span
	for _, n := range res.GetNodes() {
		for _, t := range []int64{span.From, span.To - 1} {
			day := window.Day.Bucket(t).Span()
			if !slices.ContainsFunc(n.GetCovers(), func(c *dmtv1.Cover) bool { return ledger.SpanOf(c).Overlaps(day) }) {
				searched = spanset.Enclosing(searched, day)
			}
		}
	}

	others, filled := make([]spanset.Set, len(res.GetNodes())), make([]spanset.Set, len(res.GetNodes()))
	q := storage.BucketsQuery{Name: req.GetName(), Nodes: req.GetNodes(), Span: searched}
	q.VisitorOf = func(m window.Metric) func(int, window.Span) {
		labels := ledger.HashLabels(m)
		if ledger.Differ(labels, req.GetLabels()) {
			return nil
		}

		return func(node int, bucket window.Span) {
			isAccounted, isCovered := false, false
			for _, c := range res.GetNodes()[node].GetCovers() {
				if ledger.SpanOf(c).Overlaps(bucket) {
					isAccounted = isAccounted || ledger.HasAll(labels, c.GetLabels())
					isCovered = true
				}
			}

			if !isAccounted {
				others[node] = addBucket(others[node], bucket)
			}
			if isCovered {
				filled[node] = addBucket(filled[node], bucket)
			}
		}
	}
	if res.NameHasValues, err = s.reader.EachBucketWithValues(ctx, q); err != nil {
		return err
	}

	for i, n := range res.GetNodes() {
		n.Others, n.Filled = ledger.ListRuns(others[i]), ledger.ListRuns(filled[i])
		n.Covers = slices.DeleteFunc(n.Covers, func(c *dmtv1.Cover) bool { return !ledger.SpanOf(c).Overlaps(span) })
	}
	return nil
}

// addBucket adds to a set of bounded size. A sender that skips buckets leaves a run for each of its points.
func addBucket(runs spanset.Set, bucket window.Span) spanset.Set {
	if len(runs) >= maxOpenRuns {
		runs = ledger.TimeOf(ledger.ListRuns(runs))
	}
	return spanset.Add(runs, bucket)
}
