package storage

import (
	"hash/maphash"
	"strings"
)

// idsPerBlock is how many node ids share one allocation. A larger value saves little, and
// leaves more of the newest ids unpacked.
const idsPerBlock = 64

// nodeIDs lists the ids of nodes by number. The ids of replaced pods stay in it for ever, so
// they are packed, at five bytes each beside their text. It is only appended to, so a copy
// that was taken under DB.mu can be read without the lock.
type nodeIDs struct {
	blocks []*idBlock
	tail   []string // the newest, fewer than idsPerBlock
}

// idBlock holds idsPerBlock consecutive ids.
type idBlock struct {
	text   string
	starts [idsPerBlock + 1]uint32 // in text; the last is its length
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
	l.blocks, l.tail = append(l.blocks, b), nil // copies still read the old tail
}

// nodeIndex finds the number of a node by its id. It is a hash table with linear probing
// whose keys are in a nodeIDs: 5 to 11 bytes for each node, where a map takes about 50. The
// zero value is empty.
type nodeIndex struct {
	seed  maphash.Seed
	slots []uint32 // number + 1, or 0; a power of two, at most three quarters in use
}

// slot returns the slot that has an id, or else the free one where it belongs.
func (x *nodeIndex) slot(ids *nodeIDs, id string) *uint32 {
	for i := maphash.String(x.seed, id); ; i++ {
		if s := &x.slots[i&uint64(len(x.slots)-1)]; *s == 0 || ids.id(*s-1) == id {
			return s
		}
	}
}

// find returns the number of an id, and whether it has one.
func (x *nodeIndex) find(ids *nodeIDs, id string) (node uint32, ok bool) {
	if x.slots == nil {
		return 0, false
	}
	if s := *x.slot(ids, id); s != 0 {
		return s - 1, true
	}
	return 0, false
}

// addLast indexes the id that was just appended.
func (x *nodeIndex) addLast(ids *nodeIDs) {
	next := ids.len() - 1
	if int(ids.len()) > len(x.slots)/4*3 {
		x.seed, x.slots, next = maphash.MakeSeed(), make([]uint32, max(16, 2*len(x.slots))), 0
	}
	for ; next < ids.len(); next++ {
		*x.slot(ids, ids.id(next)) = next + 1
	}
}
