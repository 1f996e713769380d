package storage

import "strings"

// idsPerBlock is how many node ids share one allocation. A larger value saves little, and
// leaves more of the newest ids unpacked.
const idsPerBlock = 64

// nodeIDs lists node IDs by node number. IDs of replaced pods are never removed, so they are
// packed, with five bytes of overhead each. The list is append-only, so a copy taken under DB.mu
// can be read without the lock.
type nodeIDs struct {
	blocks []*idBlock
	tail   []string // the newest IDs, not yet packed; fewer than idsPerBlock
}

// idBlock holds idsPerBlock consecutive ids.
type idBlock struct {
	text   string
	starts [idsPerBlock + 1]uint32 // offset of each ID in text, followed by len(text)
}

// len returns the number of nodes.
func (l *nodeIDs) len() uint32 { return uint32(len(l.blocks)*idsPerBlock + len(l.tail)) }

// id returns the id of a node below len. It does not allocate.
func (l *nodeIDs) id(node uint32) string {
	block, i := int(node/idsPerBlock), node%idsPerBlock
	if block == len(l.blocks) {
		return l.tail[i]
	}
	b := l.blocks[block]
	return b.text[b.starts[i]:b.starts[i+1]]
}

// append adds a copy of an id.
func (l *nodeIDs) append(id string) {
	if l.tail = append(l.tail, strings.Clone(id)); len(l.tail) < idsPerBlock {
		return
	}
	b := &idBlock{text: strings.Join(l.tail, "")}
	for i, id := range l.tail {
		b.starts[i+1] = b.starts[i] + uint32(len(id))
	}
	l.blocks, l.tail = append(l.blocks, b), nil // do not reuse tail: copies of the list still read it
}
