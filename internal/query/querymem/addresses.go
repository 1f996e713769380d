package querymem

import "fmt"

const (
	// minCheckedBlockBytes is the size from which a block may find no free range in the heap.
	minCheckedBlockBytes = 32 << 20

	// largestBlockDivisor gives the largest of the compiler's blocks as a part of their sum.
	largestBlockDivisor = 4
)

// noAddressesError is ErrExhausted with a cause that may outlast the other queries.
type noAddressesError struct{ needBytes, freeBytes int64 }

func (noAddressesError) Unwrap() error { return ErrExhausted }

func (e noAddressesError) Error() string {
	return fmt.Sprintf("a regular expression needs %d MiB in large pieces, but this server's data segment has only %d MiB of those: "+
		"retry, shorten it, ask another server, or raise ulimit -d", e.needBytes>>20, e.freeBytes>>20)
}

// CheckPattern returns an error that wraps ErrExhausted if compiling a regular expression might kill the process. The
// argument is the sum of the blocks that the compiler allocates.
//
// A fragmented heap may have no range for such a block, so Go maps a new one. That is fatal beyond a limit on the data
// segment. All other large structures of a query are kept in parts, or are much smaller.
func (a *Account) CheckPattern(blockBytes int) error {
	if a == nil || blockBytes < minCheckedBlockBytes {
		return nil
	}

	need := int64(blockBytes)
	free := max(0, a.budget.freeDataBytes())
	largest := need / largestBlockDivisor

	// Other allocations may divide a free range before the compiler needs it, so the largest block must fit in any case.
	if largest <= free && free < need {
		free += a.budget.idleHeapBytes(largest)
	}
	if free < need {
		return noAddressesError{need, free}
	}
	return nil
}
