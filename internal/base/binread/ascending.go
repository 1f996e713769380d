package binread

import (
	"encoding/binary"
	"math"
)

// AppendAscending appends distinct, ascending numbers:
//
//	uvarint count . per number: uvarint count of the numbers that it skips
func AppendAscending(b []byte, numbers []uint32) []byte {
	b = binary.AppendUvarint(b, uint64(len(numbers)))
	next := uint32(0)
	for _, n := range numbers {
		b = binary.AppendUvarint(b, uint64(n-next))
		next = n + 1
	}
	return b
}

// Ascending reads at most limit numbers that AppendAscending has written. They are below 2^31.
func (r *Reader) Ascending(field string, limit int) (numbers []uint32) {
	next := uint64(0)
	for count := r.Number(field, uint64(limit)); count > 0 && r.Err == nil; count-- {
		next += r.Number(field, math.MaxInt32)
		if next > math.MaxInt32 {
			r.Fail("%s: out of range", field)
		}

		numbers = append(numbers, uint32(next))
		next++
	}
	return numbers
}
