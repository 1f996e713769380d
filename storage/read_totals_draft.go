package storage

import (
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// add adds some metrics. It uses their label index, and parses only one metric per total. Of the resident
// metrics, it must get all.
func (d *totalsDraft) add(c *catalogue, sets labelSets, selected *rows.NodeSet) error {
	positions := selected.AppendTo(nil)
	groups, err := groupByLabels(sets, positions, d.labelNames)
	if err != nil {
		return err
	}
	summaries, err := summariseClasses(c, sets, positions, groups.Partition)
	if err != nil {
		return err
	}

	indexes := lists.Map(summaries, d.merge)
	if _, ok := sets.(*residentSets); ok {
		d.totalOfResident = lists.Map(groups.Classes, func(class uint32) int { return indexes[class] })
	}
	return nil
}

// summariseClasses describes each class of a partition of some positions.
func summariseClasses(c *catalogue, sets labelSets, positions []uint32, partition index.Partition) ([]archive.TotalSummary, error) {
	summaries := make([]archive.TotalSummary, partition.Count)
	for class, first := range partition.FirstPositions() {
		m, err := sets.metricAt(positions[first])
		if err != nil {
			return nil, err
		}
		summaries[class].First = m.nameWithLabels()
	}

	// The counters are apart from the summaries, so that they fit the processor's cache.
	counters := make([]struct{ metrics, withValue, lastVaryingLabel int32 }, partition.Count)
	c.mu.RLock()
	for i, class := range partition.Classes {
		values, _ := sets.boundsAt(positions[i])
		summaries[class].Values = spanset.Enclosing(summaries[class].Values, values)
		counters[class].metrics++
	}
	c.mu.RUnlock()

	// A label varies within a class if only some of its metrics have a given value of it.
	labels, err := selectableLabelNames(sets)
	if err != nil {
		return nil, err
	}
	for i, label := range labels {
		postings, err := restrictedPostings(sets, label, positions)
		if err != nil {
			return nil, err
		}

		for _, p := range postings {
			for _, at := range p.positions {
				counters[partition.Classes[at]].withValue++
			}
			for _, at := range p.positions {
				class := partition.Classes[at]
				if n := &counters[class]; n.lastVaryingLabel != int32(i+1) && 0 < n.withValue && n.withValue < n.metrics {
					summaries[class].Varying = append(summaries[class].Varying, label)
					n.lastVaryingLabel = int32(i + 1)
				}
				counters[class].withValue = 0
			}
		}
	}
	return summaries, nil
}
