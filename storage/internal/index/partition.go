package index

import "slices"

// Partition divides the positions 0 to n-1 into classes, which are numbered in order of their first position.
type Partition struct {
	Classes []uint32 // the class of each position
	Count   int      // number of classes
}

// NewPartition returns a partition that has all n positions in one class.
func NewPartition(n int) Partition { return Partition{make([]uint32, n), min(n, 1)} }

// Split returns a finer partition. Two positions stay together if they are in the same one of the
// disjoint lists, or both in none.
func (p Partition) Split(lists [][]uint32) Partition {
	// The positions of the current list move from class c to successor[c]. A successor below first
	// is left over from an earlier list.
	classes, successor, next := slices.Clone(p.Classes), make([]uint32, p.Count), uint32(p.Count)
	for _, list := range lists {
		first := next
		for _, at := range list {
			s := &successor[classes[at]]
			if *s < first {
				*s, next = next, next+1
			}
			classes[at] = *s
		}
	}
	numbers, count := make([]uint32, next), uint32(0) // the new number of each class, plus 1
	for at, c := range classes {
		if numbers[c] == 0 {
			count++
			numbers[c] = count
		}
		classes[at] = numbers[c] - 1
	}
	return Partition{classes, int(count)}
}
