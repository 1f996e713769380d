package load

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/loadcheck"
	"github.com/distributed-median-tracker/dmt/internal/query/overlap"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxNodesToListAtOnce is the number of nodes above which a load first asks whether any node has values. That
	// costs a round trip, and often saves the list.
	maxNodesToListAtOnce = 32

	// compareRequestBytes is the size at which a request takes no further node. Larger ones lose more on a failure,
	// and smaller ones need more round trips.
	compareRequestBytes = 64 << 10

	// maxListedMetrics bounds the label sets that a request lists. A file with more is compared only with all label
	// sets together.
	maxListedMetrics = 10_000
)

// compareWithStored returns an error if the new rows of a file repeat stored values, or if that cannot be checked.
func (l *loader) compareWithStored(ctx context.Context, f *loadFile, tiers window.Tiers) error {
	stored, err := l.fetchStoredTimes(ctx, f.plan.newRows.spans)
	if err != nil || len(stored) == 0 {
		return explainFailedComparison(err)
	}
	valuesByNode, err := l.collectValues(ctx, f, stored, widthsOf(tiers))
	if err != nil {
		return err
	}

	shared := stored.hulls()
	if err := l.compareWithKnown(ctx, f, shared, valuesByNode); err != nil {
		return err
	}

	var findings findings
	for _, keys := range shared.groupByName() {
		for len(keys) > 0 {
			req := l.newRequestWithValues(keys, shared, valuesByNode)
			res, err := l.callCompareLoad(ctx, req)
			if err != nil {
				return explainFailedComparison(err)
			}
			findings.add(keys[0].name, loadcheck.ResultOf(res))
			keys = keys[len(req.GetNodes()):]
		}
	}

	if repeat, ok := findings.findRepeat(f); ok {
		return l.refuseRepeat(ctx, f, repeat, "the cluster",
			"Load only the rows that are new, or first remove the stored values with dmt delete")
	}
	return nil
}

// newRequestWithValues returns a request for as many of the first nodes as fit.
func (l *loader) newRequestWithValues(keys []nodeKey, shared spanByNode, valuesByNode map[nodeKey]*nodeValues) *dmtv1.CompareLoadRequest {
	var added, known []*dmtv1.BucketSketch
	metrics := make(map[string]bool)

	count := 0
	for size := 0; count < min(len(keys), loadcheck.MaxNodes) && size < compareRequestBytes; count++ {
		values := valuesByNode[keys[count]]
		size += appendBuckets(&added, keys[count].node, &values.added.Series)
		size += appendBuckets(&known, keys[count].node, &values.known.Series)
		maps.Copy(metrics, values.added.metrics)
	}

	req := l.newCompareRequest(keys[:count], shared)
	req.Added, req.Known = added, known

	// The adjacent buckets show whether the stored values begin or end here.
	req.From = max(req.GetFrom()-1, window.MinTime)
	req.To = min(req.GetTo()+1, window.MaxTime)

	if len(metrics) <= maxListedMetrics {
		req.LabelHashes = loadcheck.HashLabels(metrics)
		for metric := range metrics {
			req.MetricHashes = append(req.MetricHashes, loadcheck.HashMetric(metric))
		}
	}
	return req
}

// appendBuckets appends the buckets of a series in time order, and returns their size in bytes.
func appendBuckets(list *[]*dmtv1.BucketSketch, node string, s *overlap.Series) (size int) {
	for _, b := range s.Buckets() {
		message := loadcheck.BucketToProto(node, b)
		size += proto.Size(message)
		*list = append(*list, message)
	}
	return size
}

// fetchStoredTimes returns the stored times of each node that has values within its span.
func (l *loader) fetchStoredTimes(ctx context.Context, spans spanByNode) (sharedTimes, error) {
	stored := make(sharedTimes)
	for _, keys := range spans.groupByName() {
		if len(keys) > maxNodesToListAtOnce {
			req := l.newCompareRequest(keys, spans)
			req.Nodes = nil
			res, err := l.callCompareLoad(ctx, req)
			if err != nil {
				return nil, err
			}
			if !res.GetMayHaveValues() {
				continue
			}
		}

		for chunk := range slices.Chunk(keys, loadcheck.MaxNodes) {
			res, err := l.callCompareLoad(ctx, l.newCompareRequest(chunk, spans))
			if err != nil {
				return nil, err
			}
			for _, s := range res.GetStored() {
				key, span := nodeKey{keys[0].name, s.GetNode()}, loadcheck.PlaceOf(s).Span
				if own, ok := spans[key]; ok && own.Overlaps(span) {
					stored.add(key, span)
				}
			}
		}
	}
	return stored, nil
}

// newCompareRequest returns a request without values for some nodes of one name.
func (l *loader) newCompareRequest(keys []nodeKey, spans spanByNode) *dmtv1.CompareLoadRequest {
	req := &dmtv1.CompareLoadRequest{Name: l.nameOf(keys[0])}
	var span window.Span
	for _, key := range keys {
		req.Nodes = append(req.Nodes, key.node)
		span = overlap.Hull(span, spans[key])
	}
	req.From, req.To = max(span.From, window.MinTime), min(span.To, window.MaxTime)
	return req
}

func explainFailedComparison(err error) error {
	if err == nil || cli.IsDenied(err) || errors.Is(err, context.Canceled) {
		return err
	}

	refusal, isRefusal := errors.AsType[*client.RefusedError](err)
	if isRefusal && refusal.Reason == api.ReasonClusterUnavailable {
		err = cli.ExitError{Code: cli.ExitUnavailable, Err: errors.New(refusal.Message)}
	}
	return fmt.Errorf("cannot check whether the rows are stored already, so nothing was ingested: %w. "+
		"If they are certainly new, add --allow-overlap", err)
}

func (l *loader) callCompareLoad(ctx context.Context, req *dmtv1.CompareLoadRequest) (*dmtv1.CompareLoadResponse, error) {
	ctx, cancel := l.args.WithTimeout(ctx)
	defer cancel()
	return clienthook.Of(l.client).Call(ctx, clienthook.RPC.CompareLoad, req)
}
