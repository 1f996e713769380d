package storage

import (
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// resultGroup is the metrics that share the labels of a result.
type resultGroup struct {
	labels  []window.Label // empty where the question does not group
	targets []*queryTarget // by number
	nodes   []uint32       // the chosen ones, ascending; none for the fleet
	points  int            // of one node; only a streamed answer knows it
}

// chooseTargets returns totals that cover the query in a span, or else the selected metrics
// that may have values there, of one of the nodes unless these are nil.
func (s *search) chooseTargets(span window.Span, nodes *rows.NodeSet) ([]*queryTarget, error) {
	if totals, ok, err := s.totalTargets(span); ok || err != nil {
		return totals, err
	}
	metrics := s.selectIn(span, nodes)
	if most := s.db.limits.labelSets; len(metrics) > most {
		return nil, tooManyLabelSets(s.selection.sel, len(metrics), most)
	}
	targets := make([]*queryTarget, 0, len(metrics))
	for _, m := range metrics {
		if err := s.countRow(); err != nil {
			return nil, err
		}
		t, err := s.view.target(m)
		if err != nil {
			return nil, err
		}
		if t.hasValues() { // else all of it was deleted, or it was named after this view
			targets = append(targets, t)
		}
	}
	return targets, nil
}

// groups puts targets into groups, sorted by the values of their labels. Without GroupBy
// there is one group, even without targets.
func (s *search) groups(targets []*queryTarget) ([]resultGroup, error) {
	if len(s.query.GroupBy) == 0 {
		return []resultGroup{{targets: targets}}, nil
	}
	byValues := make(map[string]int)
	var groups []resultGroup
	keyOf := valuesOf
	if s.explicit != nil && s.explicit.GroupKey != nil {
		keyOf = s.explicit.groupKey
	}
	for _, t := range targets {
		labels := t.representative.text().Group(s.query.GroupBy)
		key := keyOf(labels)
		at, ok := byValues[key]
		if !ok {
			if at = len(groups); at == window.MaxGroups {
				return nil, limitExceeded("group_by", window.MaxGroups, "groups")
			}
			byValues[key], groups = at, append(groups, resultGroup{labels: labels})
		}
		groups[at].targets = append(groups[at].targets, t)
		if err := s.countRow(); err != nil {
			return nil, err
		}
	}
	slices.SortFunc(groups, func(a, b resultGroup) int {
		return slices.CompareFunc(a.labels, b.labels, func(x, y window.Label) int { return strings.Compare(x.Value, y.Value) })
	})
	return groups, nil
}

// valuesOf joins the values of labels to a key: no value holds a NUL.
func valuesOf(labels []window.Label) string {
	var b strings.Builder
	for _, l := range labels {
		b.WriteString(l.Value)
		b.WriteByte(0)
	}
	return b.String()
}
