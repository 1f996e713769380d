package client

import (
	"strings"
	"sync"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// trackerShards is the number of locks over which a MedianTracker spreads its nodes. More
	// shards reduce contention on many cores and cost 128 bytes each.
	trackerShards = 64

	// nodeIdleSeconds is how long a node may be idle before the tracker frees its state. A larger
	// value saves reallocation for nodes that report rarely, a smaller one saves memory when nodes
	// come and go.
	nodeIdleSeconds = 60
)

// shard holds the nodes whose IDs hash to it. One lock covers both the lookup of a node and the
// recording of its value.
type shard struct {
	mu        sync.Mutex
	rejectErr *RefusedError // if set, all values are rejected with this error
	nodes     map[string]*series

	// A tracker without a cluster records the values of all nodes in one sketch.
	standalone bool
	allNodes   sketch.Recorder

	_ [24]byte // padding against false sharing between shards
}

// series holds the current bucket of one node.
type series struct {
	current    sketch.Recorder
	lastActive int64 // start of the last bucket that held a value
	idle       bool  // the recorder's memory has been released
}

// getOrCreate returns the series of a node, creating it if necessary. The caller holds s.mu.
func (s *shard) getOrCreate(nodeID string) (*series, *RefusedError) {
	if s.rejectErr != nil {
		return nil, s.rejectErr
	}
	if r := s.nodes[nodeID]; r != nil {
		return r, nil
	}
	if err := window.CheckNode(nodeID); err != nil {
		return nil, newRefusedError(err, ReasonBadNode)
	}
	r := placeholderSeries
	if !s.standalone {
		r = new(series)
	}
	// Clone the ID, which may be a substring that keeps a large string alive.
	s.nodes[strings.Clone(nodeID)] = r
	return r, nil
}

// placeholderSeries is the map value for every node of a tracker without a cluster, which needs
// only the set of node IDs.
var placeholderSeries = new(series)

// nodeSketch is the sketch drained from one node.
type nodeSketch struct {
	node   string
	sketch *sketch.Sketch
}

func (s *shard) drain(start int64, found []nodeSketch) []nodeSketch {
	s.mu.Lock()
	defer s.mu.Unlock()
	for node, r := range s.nodes {
		switch {
		case r.current.Count() > 0:
			found = append(found, nodeSketch{node, r.current.Drain()})
			r.lastActive, r.idle = start, false
		case start-r.lastActive > nodeIdleSeconds:
			delete(s.nodes, node)
		case !r.idle && start > r.lastActive:
			r.current, r.idle = sketch.Recorder{}, true
		}
	}
	return found
}
