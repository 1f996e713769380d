package marks

import (
	"bytes"
	"encoding/binary"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	metricstream "github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

// Checkpoints and layout records contain lists of bucket edges, of which a fleet has few. The file
// stores each list in a row of its own, to which the rows of the marks refer. Values and hashes are
// unaffected, so members may differ in the lists that they share.

// maxSharedEdgeLists bounds the lists, which stay in memory. Further lists remain in their marks.
const maxSharedEdgeLists = 1 << 13

// edgesID is the CRC-32C of a shared list of edges, or 0 for none.
type edgesID uint32

const edgesKeySize = 4

func (id edgesID) key() []byte { return binary.BigEndian.AppendUint32(nil, uint32(id)) }

// sharedEdges holds the lists that marks refer to.
type sharedEdges map[edgesID]edgeList

type edgeList struct {
	encoded   []byte
	markCount int
}

// findEdges returns the part of a value that is worth sharing. Values of cluster formats below 7 have none.
func findEdges(key Key, value []byte) []byte {
	switch {
	case len(value) == 0:
		return nil
	case layout.IsKey(key):
		return layout.EncodedEdges(value)
	case IsStreamKey(key):
		return metricstream.EncodedLayout(value)
	}
	return nil
}

// acquire adds a reference to a list, and records a new list in c. It returns 0 if the list is empty,
// does not fit, or has the ID of another list.
func (s sharedEdges) acquire(encoded []byte, c *Changes) edgesID {
	id := edgesID(markChecksum(encoded))
	list, exists := s[id]
	if id == 0 || exists && !bytes.Equal(list.encoded, encoded) || !exists && len(s) >= maxSharedEdgeLists {
		return 0
	}
	if !exists {
		list.encoded = bytes.Clone(encoded)
		c.setEdges(id, list.encoded)
	}
	s[id] = edgeList{list.encoded, list.markCount + 1}
	return id
}

// release undoes acquire, and records the removal of an unused list in c.
func (s sharedEdges) release(id edgesID, c *Changes) {
	if list := s[id]; list.markCount > 1 {
		s[id] = edgeList{list.encoded, list.markCount - 1}
	} else if id != 0 {
		delete(s, id)
		c.setEdges(id, nil)
	}
}
