package storage

import (
	"cmp"
	"context"

	"github.com/distributed-median-tracker/dmt/window"
)

// hadValuesIn reports whether a selected metric ever had a value of one of the nodes before t.
func (v *view) hadValuesIn(ctx context.Context, nodes window.NodeMatcher, span window.Span) (bool, error) {
	selected := v.selectNodes(nodes)
	return wasFound(v.guard(func() error {
		return v.eachOutline(span, func(o metricOutline) error {
			isOlder := false
			err := o.eachValueSpan(ctx, func(node uint32, values window.Span) {
				isOlder = isOlder || values.Overlaps(span) && selected.has(node)
			})
			if isOlder && err == nil {
				return errFound
			}
			return err
		})
	}))
}

// restrictToName makes the view read with the retention of one name, until the next call.
func (v *view) restrictToName(name string) {
	v.stateOfAllNames = cmp.Or(v.stateOfAllNames, v.snapshotState)
	v.snapshotState = v.stateOfAllNames.forName(name)
}

// liftRestrictionToName undoes restrictToName.
func (v *view) liftRestrictionToName() {
	v.snapshotState = cmp.Or(v.stateOfAllNames, v.snapshotState)
}

// listExpiredNames implements DB.ExpiredNames.
func (l *listingEvaluator) listExpiredNames(span window.Span) (names []string, _ error) {
	if s := l.snapshotState; span.From >= max(s.oldestRetainedTime(fleetRows), s.retentionRules.LatestCutoff()) {
		return nil, nil
	}

	err := l.eachReader(overlapping(span), func(r *familyReader) error {
		expired := span.Intersect(window.Span{From: window.MinTime, To: l.snapshotState.oldestRetainedTime(fleetRows)})
		if expired.Empty() {
			return nil
		}

		// As in a query, the replicated counters decide.
		isFound, err := wasFound(r.eachIn(expired, nil, forEachMetric(func(m *metric) error {
			row, err := l.metricRow(m)
			if err == nil && row.Count > 0 && row.Span(l.cluster.Tiers.Base()).Overlaps(expired) {
				return errFound
			}
			return err
		})))
		if isFound {
			names = append(names, r.name)
		}
		return cmp.Or(err, l.needEntries(len(names)))
	})
	return names, err
}
