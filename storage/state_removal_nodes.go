package storage

import (
	"math"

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
