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

// FirstPositions returns the first position of each class.
func (p Partition) FirstPositions() (firsts []uint32) {
	for at, c := range p.Classes {
		if int(c) == len(firsts) {
			firsts = append(firsts, uint32(at))
		}
	}
	return firsts
}

// Subset numbers some positions from 0, so that they can be partitioned without the others.
type Subset struct {
	size    int
	first   uint32
	numbers []uint32 // for each position from first on, its number plus 1, or else 0
}

// NewSubset numbers the given ascending positions.
func NewSubset(positions []uint32) Subset {
	if len(positions) == 0 {
		return Subset{}
	}
	s := Subset{len(positions), positions[0], make([]uint32, positions[len(positions)-1]-positions[0]+1)}
	for i, at := range positions {
		s.numbers[at-s.first] = uint32(i + 1)
	}
	return s
}

// Restrict converts ascending lists of positions to their numbers in the subset. It omits other positions,
// and lists that become empty.
func (s Subset) Restrict(lists [][]uint32) (restricted [][]uint32) {
	length := 0
	for _, list := range lists {
		length += len(list)
	}
	numbers := make([]uint32, 0, min(s.size, length))
	for _, list := range lists {
		i, _ := slices.BinarySearch(list, s.first)
		for ; i < len(list) && int(list[i]-s.first) < len(s.numbers); i++ {
			if n := s.numbers[list[i]-s.first]; n > 0 {
				numbers = append(numbers, n-1)
			}
		}
		if len(numbers) > 0 {
			restricted, numbers = append(restricted, numbers), numbers[len(numbers):]
		}
	}
	return restricted
}
