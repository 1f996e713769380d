package querymem

import (
	"errors"
	"testing"
)

func TestCheckPattern_RejectsOnlyALargeBlockWithoutRoom(t *testing.T) {
	b := New(Limits{}, nil)
	_, a := b.Open(t.Context())
	for _, c := range []struct {
		freeMiB, blockMiB int
		want              error
	}{{100, 90, nil}, {100, 110, ErrExhausted}, {0, 31, nil}} {
		b.freeDataBytes = func() int64 { return int64(c.freeMiB * mib) }
		if err := a.CheckPattern(c.blockMiB * mib); !errors.Is(err, c.want) {
			t.Errorf("CheckPattern(%d MiB) with %d MiB free = %v, want %v", c.blockMiB, c.freeMiB, err, c.want)
		}
	}
}
