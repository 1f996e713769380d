package storage

import (
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// labelSets is a part of the metrics of one name in a view, with its label index: the resident ones, or a
// chunk of the archive. A metric is identified by its position in the part.
type labelSets interface {
	count() int
	metricAt(position uint32) (*metric, error)

	numberAt(position uint32) uint32

	// The next five methods need the lock of the catalogue.

	// boundsAt returns spans that enclose the values of a metric, and the time in which it was live.
	boundsAt(position uint32) (values, live window.Span)
	// mayHaveAnyNode returns false only if a metric has no values from any of the nodes.
	mayHaveAnyNode(position uint32, nodes *rows.NodeSet) bool
	// mayHaveOnlyUnlistedNodes reports whether a true result of mayHaveAnyNode rests on nodes that the
	// archive has taken out of memory.
	mayHaveOnlyUnlistedNodes(position uint32, nodes *rows.NodeSet) bool
	// nodesAt returns the number of nodes of a metric and the newest of them, as far as they are at hand.
	nodesAt(position uint32) (count int, newest uint32)
	// countNodeGroupsAt estimates the number of liveness rows of a metric.
	countNodeGroupsAt(position uint32) uint32

	// namePostings returns each stored label name with the metrics that have it. It may omit the names in skip.
	namePostings(skip map[string]bool) ([]posting, error)
	// valuePostings returns each value of a label, as a selector sees it, with the metrics that have that
	// value. It may omit values that no metric from the given position on has.
	valuePostings(label string, from uint32) ([]posting, error)
}

// posting is an entry of an inverted index: a label name or value, and the ascending positions of the
// metrics that have it.
type posting struct {
	key       string
	positions []uint32
}

// residentSets is the resident metrics of a name at one moment, or some of them.
type residentSets struct {
	catalogue *catalogue
	metrics   []*metric
	// list and labels index the metrics. Either may be nil.
	list   *metricList
	labels *labelIndex
}

func (s *residentSets) count() int { return len(s.metrics) }

func (s *residentSets) metricAt(position uint32) (*metric, error) { return s.metrics[position], nil }

func (s *residentSets) numberAt(position uint32) uint32 { return s.metrics[position].number }

func (s *residentSets) countNodeGroupsAt(position uint32) uint32 {
	groups := s.metrics[position].liveness.Groups
	return groups.To - groups.From
}

func (s *residentSets) boundsAt(position uint32) (values, live window.Span) {
	return s.metrics[position].valueSpan, s.metrics[position].liveness.Live
}

func (s *residentSets) mayHaveAnyNode(position uint32, nodes *rows.NodeSet) bool {
	return s.metrics[position].mayHaveAnyNode(nodes)
}

func (s *residentSets) mayHaveOnlyUnlistedNodes(position uint32, nodes *rows.NodeSet) bool {
	m := s.metrics[position]
	return !m.unlistedNodes.Empty() && !m.nodeSetIncomplete && !m.nodesWithValues.Intersects(nodes)
}

func (s *residentSets) nodesAt(position uint32) (count int, newest uint32) {
	for first, last := range s.metrics[position].nodesWithValues.Runs {
		count += int(last-first) + 1
		newest = max(newest, last)
	}
	return count, newest
}

func (s *residentSets) namePostings(map[string]bool) (postings []posting, _ error) {
	if s.labels == nil {
		for position, m := range s.metrics {
			for _, label := range m.nameWithLabels().Labels() {
				postings = addPosting(postings, label.Name, uint32(position))
			}
		}
		return postings, nil
	}

	s.catalogue.mu.RLock()
	defer s.catalogue.mu.RUnlock()
	for name, positions := range s.labels.byStoredName {
		postings = s.appendClipped(postings, name, positions)
	}
	return postings, nil
}

func (s *residentSets) valuePostings(label string, from uint32) (postings []posting, _ error) {
	if s.labels == nil {
		for position, m := range s.metrics {
			if value, ok := labelValue(selectableLabels(m.nameWithLabels()), label); ok {
				postings = addPosting(postings, value, uint32(position))
			}
		}
		return postings, nil
	}

	s.catalogue.mu.RLock()
	defer s.catalogue.mu.RUnlock()
	for value, positions := range s.labels.byLabel[label].All {
		if positions[len(positions)-1] >= from {
			postings = s.appendClipped(postings, value, positions)
		}
	}
	return s.appendClipped(postings, "", s.labels.byEmptyValue[label]), nil
}

// appendClipped appends a posting of the index, without the metrics that were added to it later.
func (s *residentSets) appendClipped(postings []posting, key string, positions []uint32) []posting {
	for len(positions) > 0 && int(positions[len(positions)-1]) >= len(s.metrics) {
		positions = positions[:len(positions)-1]
	}

	if len(positions) == 0 {
		return postings
	}
	return lists.AppendDoubling(postings, posting{key, positions})
}

// addPosting adds a position to a short list of postings.
func addPosting(postings []posting, key string, position uint32) []posting {
	i := slices.IndexFunc(postings, func(p posting) bool { return p.key == key })
	if i < 0 {
		return append(postings, posting{key, []uint32{position}})
	}

	postings[i].positions = append(postings[i].positions, position)
	return postings
}

// matchFilters returns the positions of the metrics that pass all filters of s.labels. It may omit metrics
// that neither had values nor were live at the accepted times.
func (s *residentSets) matchFilters(filters []labelFilter, times timeFilter) *rows.NodeSet {
	s.catalogue.mu.RLock()
	defer s.catalogue.mu.RUnlock()

	passed := make([]uint64, (len(s.metrics)+63)/64)
	for i := range passed {
		if span := s.list.spanByMetricGroup[i]; span.Empty() || times.acceptsSpan(span) {
			passed[i] = 1<<(len(s.metrics)-64*i) - 1
		}
	}

	for _, f := range filters {
		first := slices.IndexFunc(passed, func(word uint64) bool { return word != 0 })
		if first < 0 {
			break
		}
		for i, word := range f.bitmap(first, len(passed)) {
			passed[i] &= word
		}
	}

	positions := new(rows.NodeSet)
	for i, word := range passed {
		positions.AddWord(uint32(i), word)
	}
	return positions
}

// archivedSets is a chunk of the archive.
type archivedSets struct {
	*archive.Chunk
	view *view
}

func (s *archivedSets) count() int { return len(s.Entries) }

func (s *archivedSets) metricAt(position uint32) (*metric, error) {
	return s.view.loadArchivedMetric(s.Entries[position].Number)
}

func (s *archivedSets) numberAt(position uint32) uint32 { return s.Entries[position].Number }

func (s *archivedSets) countNodeGroupsAt(position uint32) uint32 {
	e := &s.Entries[position]
	return min(e.NodeCount, e.NewestNode/rows.GroupSize+1)
}

func (s *archivedSets) boundsAt(position uint32) (values, live window.Span) {
	return s.Entries[position].Values, s.Entries[position].Live
}

func (s *archivedSets) mayHaveAnyNode(position uint32, nodes *rows.NodeSet) bool {
	e := &s.Entries[position]
	return e.NodeCount > 0 && nodes.Has(e.NewestNode) || e.NodeCount > 1 && nodes.Floor(int64(e.NewestNode)) >= 0
}

func (s *archivedSets) mayHaveOnlyUnlistedNodes(position uint32, nodes *rows.NodeSet) bool {
	return !nodes.Has(s.Entries[position].NewestNode)
}

func (s *archivedSets) nodesAt(position uint32) (count int, newest uint32) {
	return int(s.Entries[position].NodeCount), s.Entries[position].NewestNode
}

func (s *archivedSets) namePostings(skip map[string]bool) (postings []posting, _ error) {
	for _, name := range s.LabelNames() {
		if skip[name] {
			continue
		}
		column, err := s.StoredLabel(name)
		if err != nil {
			return nil, err
		}

		p := posting{key: name}
		for position, index := range column.Indexes {
			if index > 0 {
				p.positions = append(p.positions, uint32(position))
			}
		}
		postings = append(postings, p)
	}
	return postings, nil
}

func (s *archivedSets) valuePostings(label string, _ uint32) ([]posting, error) {
	column, err := s.Label(label)
	if err != nil {
		return nil, err
	}

	counts := make([]int, 1+len(column.Values))
	for _, index := range column.Indexes {
		counts[index]++
	}

	postings := make([]posting, len(column.Values))
	space := make([]uint32, len(column.Indexes))
	for i, value := range column.Values {
		postings[i] = posting{value, space[:0:counts[i+1]]}
		space = space[counts[i+1]:]
	}
	for position, index := range column.Indexes {
		if index > 0 {
			postings[index-1].positions = append(postings[index-1].positions, uint32(position))
		}
	}
	return slices.DeleteFunc(postings, func(p posting) bool { return len(p.positions) == 0 }), nil
}

// keepMatching removes the positions of the metrics that do not meet a condition.
func (s *archivedSets) keepMatching(positions *rows.NodeSet, condition LabelCondition) error {
	if positions.Count == 0 {
		return nil
	}
	column, err := s.Label(condition.Label())
	if err != nil {
		return err
	}

	matches := append([]bool{condition.Match("")}, lists.Map(column.Values, condition.Match)...)
	for position, index := range column.Indexes {
		if !matches[index] {
			positions.Remove(uint32(position))
		}
	}
	return nil
}

// keepWithoutOtherLabels removes the positions of the metrics that have an ordinary label besides the
// allowed ones.
func (s *archivedSets) keepWithoutOtherLabels(positions *rows.NodeSet, allowed []window.Label) error {
	for _, name := range s.LabelNames() {
		if positions.Count == 0 || strings.HasPrefix(name, window.ResourcePrefix) || hasLabel(allowed, name) {
			continue
		}
		column, err := s.StoredLabel(name)
		if err != nil {
			return err
		}

		for position, index := range column.Indexes {
			if index > 0 {
				positions.Remove(uint32(position))
			}
		}
	}
	return nil
}

// metricsAt returns the metrics at some positions, sorted by number.
func metricsAt(sets labelSets, positions *rows.NodeSet) ([]*metric, error) {
	metrics := make([]*metric, 0, positions.Count)
	for position := range positions.All {
		m, err := sets.metricAt(position)
		if err != nil {
			return nil, err
		}
		metrics = append(metrics, m)
	}

	slices.SortFunc(metrics, compareMetricNumbers)
	return metrics, nil
}

// labelGroups divides some metrics into classes that share their values of some labels.
type labelGroups struct {
	index.Partition                  // of the indexes in the list of positions
	labels          [][]window.Label // of each class, as window.Metric.Group returns them
}

// groupByLabels groups the metrics at ascending positions, without parsing their labels.
func groupByLabels(sets labelSets, positions []uint32, names []string) (labelGroups, error) {
	groups := labelGroups{Partition: index.NewPartition(len(positions))}
	if len(positions) == 0 {
		return groups, nil
	}

	byLabel := make([][]posting, len(names))
	for i, name := range names {
		var err error
		if byLabel[i], err = restrictedPostings(sets, name, positions); err != nil {
			return groups, err
		}
		groups.Partition = groups.Split(positionLists(byLabel[i]))
	}

	space := make([]window.Label, groups.Count*len(names))
	for class := range groups.Count {
		groups.labels = append(groups.labels, space[class*len(names):][:len(names):len(names)])
		for i, name := range names {
			groups.labels[class][i].Name = name
		}
	}

	for i, postings := range byLabel {
		for _, p := range postings {
			for _, at := range p.positions {
				groups.labels[groups.Classes[at]][i].Value = p.key
			}
		}
	}
	return groups, nil
}

// restrictedPostings returns the values of a label among the metrics at some ascending positions, which
// must not be empty. The postings hold indexes into these positions. An empty value counts as absent.
func restrictedPostings(sets labelSets, label string, positions []uint32) (restricted []posting, _ error) {
	postings, err := sets.valuePostings(label, positions[0])
	subset := index.NewSubset(positions)
	for _, p := range postings {
		if indexes := subset.Restrict([][]uint32{p.positions}); indexes != nil && p.key != "" {
			restricted = append(restricted, posting{p.key, indexes[0]})
		}
	}
	return restricted, err
}

func positionLists(postings []posting) [][]uint32 {
	return lists.Map(postings, func(p posting) []uint32 { return p.positions })
}

// selectableLabelNames returns the names by which a selector can refer to the labels of any metric.
func selectableLabelNames(sets labelSets) ([]string, error) {
	postings, err := sets.namePostings(nil)
	labels := lists.Map(postings, func(p posting) window.Label { return window.Label{Name: p.key} })
	return lists.Map(withUnprefixedLabelNames(labels), func(l window.Label) string { return l.Name }), err
}
