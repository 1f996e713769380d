package marks

import (
	"sync"
	"testing"
)

func TestTable_CountsStreamsByName(t *testing.T) {
	const hourMs = 3_600_000
	x := NewTable()
	add := func(key byte, name string, atMs int64) {
		x.set(Key{key}, []byte("checkpoint"), atMs, 0)
		x.NameStream(Key{key}, name)
	}
	add(1, "idle", hourMs)
	add(2, "idle", hourMs)
	add(2, "idle", hourMs)
	add(3, "live", 3*hourMs)
	x.NameStream(Key{4}, "live") // has no checkpoint

	if got := x.Largest(new(sync.Mutex), 3*hourMs); got.Name != "live" || got.NameSize != 1 {
		t.Errorf("Largest = %+v, want the one live stream", got)
	}

	// The new stream takes the position of the removed one.
	x.set(Key{1}, nil, 0, 0)
	x.set(Key{5}, []byte("checkpoint"), hourMs, 0)
	if got := x.Sizes("idle", 0).Name; got != 1 || !x.HasUnnamedStreams() || !x.IsUnnamedStream(Key{5}) {
		t.Errorf("%d streams of idle, HasUnnamedStreams = %t, want 1 and an unnamed stream", got, x.HasUnnamedStreams())
	}
}
