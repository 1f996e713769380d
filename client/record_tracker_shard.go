package client

import (
	"strings"
	"sync"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// trackerShards is the number of locks over which a MedianTracker spreads its nodes. More
	// shards reduce contention on many cores and cost 128 bytes each. inMemoryTotal allows at most 64.
	trackerShards = 64

	// nodeIdleSeconds is how long a node may be idle before the tracker frees its state. A larger
	// value saves reallocation for nodes that report rarely, a smaller one saves memory when nodes
	// come and go.
	nodeIdleSeconds = 60

	// maxKeptNodesPerShard bounds the idle nodes of a released tracker, which no drain frees. A smaller value keeps
	// more dropped trackers for nodeIdleSeconds.
	maxKeptNodesPerShard = 4
)

// trackerShard holds a subset of a MedianTracker's nodes, chosen by a hash of the node ID. One lock
// covers both finding a node and recording its value.
type trackerShard struct {
	mu             sync.Mutex
	rejectErr      *RefusedError // if set, all values are rejected with this error
	recorderByNode map[string]*nodeRecorder
	unmerged       *unmergedValues // the values of all nodes; nil if the tracker has a cluster

	_ [96]byte // padding against false sharing between shards
}

// nodeRecorder holds the current bucket of one node.
type nodeRecorder struct {
	currentBucketValues sketch.Recorder
	timestamped         *Handle // values of AddValueAt since the last drain; may be nil
	lastActiveBucket    int64   // start of the last bucket that held a value
	sketchReleased      bool    // the node was idle, so the memory of currentBucketValues has been released
}

// getOrCreateNodeRecorder returns the recorder of a node, and creates it if necessary. The caller
// holds s.mu.
func (s *trackerShard) getOrCreateNodeRecorder(source *sourceState, nodeID string) (*nodeRecorder, *RefusedError) {
	if s.rejectErr == nil && !source.ensureRegistered() {
		s.rejectErr = errAddedAfterClose
	}
	if s.rejectErr != nil {
		return nil, s.rejectErr
	}
	if r := s.recorderByNode[nodeID]; r != nil {
		return r, nil
	}
	if err := window.CheckNode(nodeID); err != nil {
		return nil, newRefusedError(err, ReasonBadNode)
	}
	r := placeholderNodeRecorder
	if s.unmerged == nil {
		r = new(nodeRecorder)
	}
	if s.recorderByNode == nil {
		s.recorderByNode = make(map[string]*nodeRecorder)
	}
	// Clone the ID, which may be a substring that keeps a large string alive.
	s.recorderByNode[strings.Clone(nodeID)] = r
	return r, nil
}

// placeholderNodeRecorder is a dummy value in trackerShard.recorderByNode. A tracker without a
// cluster uses that map only as a set of node IDs.
var placeholderNodeRecorder = new(nodeRecorder)

// nodeSketch holds the values of one node that are about to be queued for sending.
type nodeSketch struct {
	node        string
	sketch      *sketch.Sketch
	timestamped *Handle // if not nil, it replaces the other fields
}

func (s *trackerShard) drain(start int64, found []nodeSketch) []nodeSketch {
	s.mu.Lock()
	defer s.mu.Unlock()
	for node, r := range s.recorderByNode {
		if r.timestamped != nil {
			found = append(found, nodeSketch{timestamped: r.timestamped})
			r.timestamped = nil
		}

		switch {
		case r.currentBucketValues.Count() > 0:
			found = append(found, nodeSketch{node: node, sketch: r.currentBucketValues.Drain()})
			r.lastActiveBucket, r.sketchReleased = start, false
		case start-r.lastActiveBucket > nodeIdleSeconds:
			delete(s.recorderByNode, node)
		case !r.sketchReleased && start > r.lastActiveBucket:
			r.currentBucketValues, r.sketchReleased = sketch.Recorder{}, true
		}
	}
	return found
}

// countValues returns the number of values since the last drain. The caller holds s.mu.
func (s *trackerShard) countValues() (n uint64) {
	for _, r := range s.recorderByNode {
		n += r.currentBucketValues.Count()
		if r.timestamped != nil {
			n += r.timestamped.unqueuedValueCount()
		}
	}
	return n
}

func (s *trackerShard) isIdle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.recorderByNode) <= maxKeptNodesPerShard && s.countValues() == 0
}
