package querymem

import (
	"errors"
	"testing"
)

func TestCheckPattern_RejectsOnlyALargeBlockWithoutRoom(t *testing.T) {
	b := New(Limits{}, nil)
	_, a := b.Open(t.Context())
	for _, c := range []struct {
		freeMiB, idleMiB, blockMiB int
		want                       error
	}{{100, 0, 90, nil}, {100, 0, 110, ErrExhausted}, {100, 40, 110, nil}, {20, 500, 110, ErrExhausted}, {0, 0, 31, nil}} {
		b.freeDataBytes = func() int64 { return int64(c.freeMiB * mib) }
		b.idleHeapBytes = func(int64) int64 { return int64(c.idleMiB * mib) }
		if err := a.CheckPattern(c.blockMiB * mib); !errors.Is(err, c.want) {
			t.Errorf("CheckPattern(%d MiB) with %d MiB free and %d idle = %v, want %v", c.blockMiB, c.freeMiB, c.idleMiB, err, c.want)
		}
	}
}
