package storage

import (
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// matchLabelSets implements DB.MatchLabelSets.
func (l *listingEvaluator) matchLabelSets(sel window.Selector) (window.LabelSetMatch, error) {
	l.restrictToName(sel.Name())
	labels := make(map[string]bool)

	visible, err := l.countLabelSets("", sel, labels)
	if err != nil {
		return window.LabelSetMatch{}, err
	}
	quarantined, err := l.countLabelSets(rows.ShadowMark, sel, labels)
	if err != nil {
		return window.LabelSetMatch{}, err
	}
	return window.LabelSetMatch{Visible: visible, Quarantined: &quarantined, Labels: slices.Sorted(maps.Keys(labels))}, nil
}

// countLabelSets counts ordinary metrics, or their shadows if prefix is rows.ShadowMark. It adds the label
// names of all metrics of the name to a set.
func (l *listingEvaluator) countLabelSets(prefix string, sel window.Selector, labels map[string]bool) (count window.LabelSetCount, _ error) {
	all, err := l.readFamily(l.ctx, prefix+sel.Name(), l.metricVisibility)
	if err != nil {
		return count, err
	}
	err = l.eachPartWithValues(all, func(f *familyLister) error {
		count.Total += f.selected.Count
		postings, err := f.sets.namePostings(labels)
		if err != nil {
			return err
		}
		return f.collectKeys(postings, labels)
	})
	if err != nil {
		return count, err
	}

	matching, err := l.readSelector(l.ctx, prefix, sel, l.metricVisibility)
	if err != nil {
		return count, err
	}
	examples := &firstMetricsChooser{limit: window.MaxLabelSetExamples}
	err = l.eachPartWithValues(matching, func(f *familyLister) error {
		count.Matched += f.selected.Count
		return examples.addPart(f)
	})

	count.Examples = lists.Map(examples.metrics, (*metric).nameWithLabels)
	return count, err
}

// eachPartWithValues calls fn for each part of a reader's metrics, and selects those with unexpired values.
func (l *listingEvaluator) eachPartWithValues(r *familyReader, fn func(*familyLister) error) error {
	return r.each(overlapping(l.snapshotState.retainedSpan(fleetRows)), func(sets labelSets, positions *rows.NodeSet) error {
		f := &familyLister{listingEvaluator: l, name: r.name, sets: sets, selected: positions}
		if err := f.deselectEmptyMetrics(); err != nil || f.selected.Count == 0 {
			return err
		}
		return fn(f)
	})
}
