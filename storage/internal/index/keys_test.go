package index

import (
	"math/rand/v2"
	"testing"
)

// Keys are replaced continually, as checkpoints are during roll-outs. The table must not grow.
func TestKeys_AgreesWithMap(t *testing.T) {
	const most = 96 // fills 128 slots as far as allowed
	var x Keys[int]
	var keys []int
	var free []uint32
	keyOf := func(number uint32) int { return keys[number] }
	want := make(map[int]uint32)
	r := rand.New(rand.NewPCG(5, 6))
	for step := range 100_000 {
		key := r.IntN(300)
		number, ok := want[key]
		if got, found := x.Find(key, keyOf); got != number || found != ok || x.count != len(want) {
			t.Fatalf("step %d: find(%d) = %d, %v among %d keys, want %d, %v among %d", step, key, got, found, x.count, number, ok, len(want))
		}
		switch {
		case ok:
			x.Remove(key, keyOf)
			delete(want, key)
			free = append(free, number)
		case len(want) < most:
			if len(free) == 0 {
				free, keys = append(free, uint32(len(keys))), append(keys, 0)
			}
			number, free = free[0], free[1:]
			x.Add(key, number, keyOf)
			keys[number], want[key] = key, number
		}
	}
	if len(x.slots) != 128 {
		t.Errorf("%d slots for at most %d keys, want 128", len(x.slots), most)
	}
}
