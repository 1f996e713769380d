package load

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// duplicateCheckSeries is the series that is used to check whether a file repeats data that the
// cluster already has. It is the series of the first row to be sent, with the time range of its
// rows. Existing values in that range may come from an earlier version of the file, or from an
// overlapping export.
type duplicateCheckSeries struct {
	firstLine                int // line number of the first row; 0 if there are no rows
	metric, node             string
	earliestTime, latestTime int64
	firstValue               sketch.Number // value of the first row
	isInAppendedRows         bool          // the rows were appended to a file whose earlier rows are already loaded
}

func (p *duplicateCheckSeries) add(r datafile.Row) {
	if r.Exported != nil {
		r.Metric, r.Value = r.Exported.Metric, r.Exported.Sketch.Min()
	}
	if p.firstLine == 0 {
		*p = duplicateCheckSeries{firstLine: r.Line, metric: r.Metric, node: r.Node, earliestTime: r.Unix, latestTime: r.Unix, firstValue: r.Value}
	} else if r.Node == p.node && r.Metric == p.metric {
		p.earliestTime, p.latestTime = min(p.earliestTime, r.Unix), max(p.latestTime, r.Unix)
	}
}

// checkForDuplicates returns a warning if the file may repeat values that the cluster already has.
// It checks only the one series p, within its time range. An overlap is not an error, because data
// from two processes on one node also overlaps.
func (l *loader) checkForDuplicates(ctx context.Context, f *loadFile, p duplicateCheckSeries, tiers window.Tiers) string {
	now := time.Now().Unix()
	p.earliestTime = max(p.earliestTime, tiers.MaxPast(now))
	tier, kept := tiers.Landing(p.earliestTime, now)
	if p.firstLine == 0 || !kept || p.latestTime < p.earliestTime || f.HasRejectedRows() {
		return ""
	}
	// Leave out the first and last bucket of the time range. Consecutive files, such as rotated
	// logs, can both have values there without being duplicates.
	span := window.Span{From: tier.Width.Floor(p.earliestTime) + int64(tier.Width), To: tier.Width.Floor(p.latestTime)}
	short := span.From >= span.To
	if short && p.isInAppendedRows {
		return ""
	} else if short {
		span = window.Span{From: p.earliestTime, To: p.latestTime + 1}
	}
	ctx, cancel := context.WithTimeout(ctx, l.args.Timeout)
	defer cancel()
	metric := window.Metric(cmp.Or(p.metric, l.metric))
	l.missingClusters = nil
	answer, err := l.client.Query(ctx, window.Query{Metric: metric, Span: span, Nodes: []string{p.node}, NodeSyntax: window.LiteralNodes})
	noOverlap := ""
	if len(l.missingClusters) > 0 {
		noOverlap = "could not check unavailable clusters for values in this time range: " + strings.Join(l.missingClusters, ", ")
	}
	switch {
	case errors.Is(err, client.ErrNoData), errors.Is(err, client.ErrUnknownMetric):
		return noOverlap
	// skip the check silently; a token for loading may lack read permission
	case cli.IsDenied(err), errors.Is(err, context.Canceled):
		return ""
	case err != nil:
		return fmt.Sprintf("could not check whether the cluster already has values for this time range: %v", err)
	}
	r := answer.Results[0]
	if short && (p.firstValue.Cmp(r.Min) < 0 || p.firstValue.Cmp(r.Max) > 0) {
		return noOverlap
	}
	return fmt.Sprintf("the cluster already has %s of %s on node %s from %s to %s. If this file repeats those "+
		"rows, they are now counted twice; see docs/load.md",
		cli.Count(r.Count, "value"), metric, p.node, l.args.Time(answer.Span.From), l.args.Time(answer.Span.To))
}

// clusterHasNoValuesInRange reports whether the metric is certainly empty in the file's time range.
// If so, the whole file can be loaded again without counting any value twice. Behind a gateway,
// only the cluster that receives the writes must respond, because it has the earlier loads.
func (l *loader) clusterHasNoValuesInRange(ctx context.Context, f *loadFile) bool {
	if f.HasSketches() {
		return false
	}
	stored, ok := l.countValuesInRange(ctx, f)
	return ok && stored == 0
}

// countValuesInRange returns the number of values that the file's metrics have in its time range. It
// returns false if that number is unknown, as with a token that may not read.
func (l *loader) countValuesInRange(ctx context.Context, f *loadFile) (stored uint64, ok bool) {
	names := f.metricNames
	if !f.HasSketches() {
		names = map[string]bool{window.Metric(l.metric).Name(): true}
	}

	for name := range names {
		metric := window.Metric(name + "{*}")
		if f.firstSeries.metric == "" {
			metric = window.Metric(l.metric)
		}

		l.missingClusters = nil
		ctx, cancel := context.WithTimeout(ctx, l.args.Timeout)
		answer, err := l.client.Query(ctx, window.Query{Metric: metric, Span: window.Span{From: f.earliestTime, To: f.latestTime + 1}})
		cancel()
		switch {
		case slices.Contains(l.missingClusters, l.writeCluster):
			return 0, false
		case err == nil:
			stored += answer.Results[0].Count
		case !errors.Is(err, client.ErrUnknownMetric) && !errors.Is(err, client.ErrNoData):
			return 0, false
		}
	}

	ctx, cancel := context.WithTimeout(ctx, l.args.Timeout)
	defer cancel()

	// The queries do not see quarantined values.
	quarantines, err := l.client.Quarantines(ctx, window.Linearizable)
	isQuarantined := slices.ContainsFunc(quarantines, func(q client.QuarantineInfo) bool { return names[q.Metric.Name()] })
	return stored, err == nil && !isQuarantined && !slices.Contains(l.missingClusters, l.writeCluster)
}
