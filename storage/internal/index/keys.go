// Package index has the compact in-memory structures from which the catalogue and the table of marks
// are built. They know metrics and nodes only by number. None is safe for concurrent use.
package index

import "hash/maphash"

// Keys maps keys to numbers without storing the keys. Each method takes a function that returns
// the key of a number. Numbers must be assigned consecutively from 0, or reused after a removal.
// The zero value is empty.
//
// It is a hash table with linear probing, and uses 5 to 11 bytes per key. A Go map uses 30 to 50,
// and grows further when keys are replaced, because it does not free deleted slots.
type Keys[K comparable] struct {
	seed  maphash.Seed
	count int

	// len(slots) is a power of two, and at most three quarters of the slots are used. A free slot
	// is 0. A used slot holds the key's number + 1 in its low bits (see mask), and bits of the
	// key's hash above them. The hash bits avoid most key comparisons.
	slots []uint32
}

// Len returns the number of keys.
func (x *Keys[K]) Len() int { return x.count }

func (x *Keys[K]) mask() uint32 { return uint32(len(x.slots) - 1) }

// hash returns the hash of a key. The low bits of the hash select the first slot to probe.
func (x *Keys[K]) hash(key K) uint32 { return uint32(maphash.Comparable(x.seed, key)) }

// findSlot returns the slot that holds a key, or else the free slot where it belongs.
func (x *Keys[K]) findSlot(key K, hash uint32, keyOf func(uint32) K) uint32 {
	mask := x.mask()
	for i := hash & mask; ; i = (i + 1) & mask {
		if s := x.slots[i]; s == 0 || (s^hash)&^mask == 0 && keyOf(s&mask-1) == key {
			return i
		}
	}
}

// Find returns the number of a key, and whether it has one.
func (x *Keys[K]) Find(key K, keyOf func(uint32) K) (number uint32, ok bool) {
	if x.count == 0 {
		return 0, false
	}
	if s := x.slots[x.findSlot(key, x.hash(key), keyOf)]; s != 0 {
		return s&x.mask() - 1, true
	}
	return 0, false
}

// Add adds a key that is not in the index.
func (x *Keys[K]) Add(key K, number uint32, keyOf func(uint32) K) {
	if x.count >= len(x.slots)/4*3 {
		old, mask := x.slots, x.mask()
		*x = Keys[K]{seed: maphash.MakeSeed(), slots: make([]uint32, max(16, 2*len(old)))}
		for _, s := range old {
			if s != 0 {
				x.Add(keyOf(s&mask-1), s&mask-1, keyOf)
			}
		}
	}
	hash := x.hash(key)
	x.slots[x.findSlot(key, hash, keyOf)] = hash&^x.mask() | (number + 1)
	x.count++
}

// Remove removes a key that is in the index.
func (x *Keys[K]) Remove(key K, keyOf func(uint32) K) {
	mask, free := x.mask(), x.findSlot(key, x.hash(key), keyOf)
	// A lookup stops at a free slot. So move back every later key whose lookup would pass the freed
	// slot.
	for i := (free + 1) & mask; x.slots[i] != 0; i = (i + 1) & mask {
		if first := x.hash(keyOf(x.slots[i]&mask - 1)); (i-first)&mask >= (i-free)&mask {
			x.slots[free], free = x.slots[i], i
		}
	}
	x.slots[free] = 0
	x.count--
}
