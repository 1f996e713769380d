package storage

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The records of totals repeat names: a set has the name and some label names, a total has label values, and its
// summary has a whole label set. The delete has already left the rows of these totals to the builder.

func (x *eraser) eraseInTotals() error {
	for _, f := range x.sortedFamilies() {
		family := x.catalogue.family(f.name)
		if family == nil {
			continue
		}

		for _, g := range family.totalSets {
			erase := x.eraseInTotalSet
			if f.isGone || slices.ContainsFunc(g.labelNames(), f.isLabelGone) {
				erase = x.eraseTotalSet
			}
			if err := erase(f, g); err != nil {
				return err
			}
		}
	}
	return nil
}

// eraseTotalSet retires a set that has lost its name or one of its labels.
func (x *eraser) eraseTotalSet(f *erasedFamily, g *totalSet) error {
	record, err := readTotalSet(x.writer.Tx, g.number)
	if err != nil {
		return err
	}
	if !record.Retired {
		record.Retired = true
		record.Unbuilt = allTime
	}

	// The builder deletes the rows from the rule cutoff of the set's name on, and expects them to exist there. So that
	// cutoff must not move back, and should advance no further than it has to.
	record.Label = placeholder(totalPlaceholderMark, g.number)
	switch {
	case !f.isGone:
	case x.fileState.ruleCutoff(f.name) == window.MinTime:
		record.Name = rows.ShadowMark
	default:
		record.Name = rows.PlaceholderMark
	}
	x.writer.Put(rows.TableTotalSets, rows.NumberKey(nil, g.number), record.Append(nil))

	for _, t := range g.totals {
		if err := x.eraseTotal(t); err != nil {
			return err
		}
	}
	return nil
}

// eraseInTotalSet erases the totals that have lost their last metric, and corrects the summaries of the others.
func (x *eraser) eraseInTotalSet(f *erasedFamily, g *totalSet) error {
	affected := make(map[*total]bool)
	for text := range f.labelSets {
		affected[g.totalsByLabelValue[joinLabelValues(selectableLabels(text), g.labelNames())]] = true
	}

	// A summary names one metric of its total. Unless that remains, another must be found.
	summaries := make(map[*total]archive.TotalSummary)
	members := make(map[*total]window.Metric)
	for _, t := range g.totals {
		if !affected[t] || g.isSwitchedOff() {
			continue
		}
		summary, err := x.archive.TotalSummary(t.number)
		if err != nil {
			return err
		}

		summaries[t] = summary
		if summary.First != "" && !f.labelSets[summary.First] {
			members[t] = summary.First
		}
	}
	if err := x.findMembers(g, summaries, members); err != nil {
		return err
	}

	for _, t := range g.totals {
		switch s := summaries[t]; {
		case !affected[t]:
		case members[t] == "":
			if err := x.eraseTotal(t); err != nil {
				return err
			}
		case s.First != "":
			s.Varying = appendDifferingLabels(s.Varying, selectableLabels(s.First), selectableLabels(members[t]))
			s.Varying = slices.DeleteFunc(s.Varying, f.isLabelGone)
			s.First = members[t]
			x.archive.PutTotalSummary(t.number, s)
		}
	}
	return nil
}

// findMembers adds a remaining metric to members for each wanted total that lacks one there, if it has any.
func (x *eraser) findMembers(g *totalSet, wanted map[*total]archive.TotalSummary, members map[*total]window.Metric) error {
	if len(members) == len(wanted) {
		return nil
	}

	names := g.labelNames()
	return x.eachRemainingMetricOf(g.family.name, func(sets labelSets, selected *rows.NodeSet) error {
		positions := selected.AppendTo(nil)
		groups, err := groupByLabels(sets, positions, names)
		if err != nil {
			return err
		}

		for class, first := range groups.FirstPositions() {
			t := g.totalsByLabelValue[joinLabelValues(groups.labels[class], names)]
			if _, isWanted := wanted[t]; !isWanted || members[t] != "" {
				continue
			}

			m, err := sets.metricAt(positions[first])
			if err != nil {
				return err
			}
			members[t] = m.nameWithLabels()
		}

		if len(members) == len(wanted) {
			return errFound
		}
		return nil
	})
}

// eraseTotal gives a total a label value that no metric has. If its own value returns, that gets a new total.
func (x *eraser) eraseTotal(t *total) error {
	row, err := new(metricRowReader).readTotal(x.writer.Tx, t.number)
	if err != nil {
		return err
	}

	row.Value = placeholder(totalPlaceholderMark, t.number)
	x.writer.Put(rows.TableTotals, rows.NumberKey(nil, t.number), row.Append(nil))
	x.archive.PutTotalSummary(t.number, archive.TotalSummary{})
	return x.writer.Err
}
