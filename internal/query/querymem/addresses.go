package querymem

import "fmt"

// minCheckedBlockBytes is the size from which a block may find no free range in the heap.
const minCheckedBlockBytes = 32 << 20

// noAddressesError is ErrExhausted with a cause that waiting does not remove.
type noAddressesError struct{ needBytes, freeBytes int64 }

func (noAddressesError) Unwrap() error { return ErrExhausted }

func (e noAddressesError) Error() string {
	return fmt.Sprintf("a regular expression needs %d MiB in one piece, but earlier queries have left only %d MiB of this server's "+
		"data segment: shorten it, ask another server, or raise ulimit -d", e.needBytes>>20, e.freeBytes>>20)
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
	if free := a.budget.freeDataBytes(); free < int64(blockBytes) {
		return noAddressesError{int64(blockBytes), max(0, free)}
	}
	return nil
}
