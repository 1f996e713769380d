package index

import (
	"fmt"
	"testing"
)

func TestPartition_SplitsASubset(t *testing.T) {
	subset, p := NewSubset([]uint32{3, 4, 6, 7, 9}), NewPartition(5)
	for _, c := range []struct {
		lists [][]uint32
		want  string
	}{
		{[][]uint32{{3, 4, 6, 7, 9}}, "{[0 0 0 0 0] 1}"},
		{[][]uint32{{1, 4, 5, 7, 10}, {0, 8}}, "{[0 1 0 1 0] 2}"},
		{[][]uint32{{6, 7}, {3, 4, 9}}, "{[0 1 2 3 0] 4}"},
	} {
		if p = p.Split(subset.Restrict(c.lists)); fmt.Sprint(p) != c.want {
			t.Errorf("Split(%v) = %v, want %s", c.lists, p, c.want)
		}
	}
}
