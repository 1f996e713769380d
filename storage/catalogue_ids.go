package storage

import "strings"

// nodeIDsPerBlock is how many node ids share one allocation. A larger value saves little, and
// leaves more of the newest ids unpacked.
const nodeIDsPerBlock = 64

// nodeIDs lists node IDs by node number. IDs of replaced pods are never removed, so they are
// packed, with five bytes of overhead each. The list is append-only, so a copy taken under DB.mu
// can be read without the lock.
type nodeIDs struct {
	packedBlocks []*packedNodeIDs
	unpackedIDs  []string // the newest IDs, not yet packed; fewer than nodeIDsPerBlock
}

// packedNodeIDs holds nodeIDsPerBlock consecutive ids.
type packedNodeIDs struct {
	concatenatedIDs string
	idOffsets       [nodeIDsPerBlock + 1]uint32 // offset of each ID in concatenatedIDs, followed by the total length
}

// len returns the number of nodes.
func (l *nodeIDs) len() uint32 {
	return uint32(len(l.packedBlocks)*nodeIDsPerBlock + len(l.unpackedIDs))
}

// id returns the ID of the node with the given number, which must be in the list. It does not
// allocate.
func (l *nodeIDs) id(node uint32) string {
	block, i := int(node/nodeIDsPerBlock), node%nodeIDsPerBlock
	if block == len(l.packedBlocks) {
		return l.unpackedIDs[i]
	}
	b := l.packedBlocks[block]
	return b.concatenatedIDs[b.idOffsets[i]:b.idOffsets[i+1]]
}

// append adds a copy of an id.
func (l *nodeIDs) append(id string) {
	if l.unpackedIDs = append(l.unpackedIDs, strings.Clone(id)); len(l.unpackedIDs) < nodeIDsPerBlock {
		return
	}
	b := &packedNodeIDs{concatenatedIDs: strings.Join(l.unpackedIDs, "")}
	for i, id := range l.unpackedIDs {
		b.idOffsets[i+1] = b.idOffsets[i] + uint32(len(id))
	}
	// do not reuse unpackedIDs: copies of the list still read it
	l.packedBlocks, l.unpackedIDs = append(l.packedBlocks, b), nil
}
