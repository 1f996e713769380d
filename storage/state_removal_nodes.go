package storage

import (
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// nodeSelection tells which nodes a delete, quarantine or release selects. It matches a group of nodes when
// it is first asked about one, so its cost does not depend on the nodes of other metrics and times.
type nodeSelection struct {
	matcher     window.NodeMatcher
	idsOfGroup  func(group uint32) []string
	maskByGroup map[uint32]uint64
}

func newNodeSelection(matcher window.NodeMatcher, idsOfGroup func(group uint32) []string) *nodeSelection {
	return &nodeSelection{matcher, idsOfGroup, make(map[uint32]uint64)}
}

// selectNodes returns a selection among the nodes of the view. As with nodeReader.ID, it must be used under
// fileops.Guard.
func (v *view) selectNodes(matcher window.NodeMatcher) *nodeSelection {
	return newNodeSelection(matcher, func(group uint32) []string {
		ids, err := v.nodes.idsOfGroup(group)
		if err != nil {
			fileops.Abort(err)
		}
		return ids
	})
}

// maskOf returns a bit for each selected node of a group.
func (s *nodeSelection) maskOf(group uint32) uint64 {
	if s.matcher.All() {
		return math.MaxUint64
	}

	mask, isKnown := s.maskByGroup[group]
	if !isKnown {
		mask = matchNodeGroup(s.idsOfGroup(group), s.matcher)
		s.maskByGroup[group] = mask
	}
	return mask
}

func (s *nodeSelection) has(node uint32) bool {
	return s.maskOf(node/rows.GroupSize)&(1<<(node%rows.GroupSize)) != 0
}

// matchAllNodes returns all nodes of the view that match, or nil if the matcher accepts any node. For a
// pattern, it reads every ID.
func (v *view) matchAllNodes(matcher window.NodeMatcher) (*rows.NodeSet, error) {
	if matcher.All() {
		return nil, nil
	}
	if ids, exact := matcher.Exact(); exact {
		numbers, err := v.lookUpNodes(ids...)
		return newNodeSet(numbers), err
	}

	nodes := new(rows.NodeSet)
	for group := range countNodeGroups(v.nodes.Len()) {
		ids, err := v.nodes.idsOfGroup(group)
		if err != nil {
			return nil, err
		}
		nodes.AddWord(group, matchNodeGroup(ids, matcher))
	}
	return nodes, nil
}
