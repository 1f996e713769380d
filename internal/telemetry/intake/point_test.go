package intake

import "testing"

func TestStreamKey_BeginsWithTheProcess(t *testing.T) {
	key := func(process, stream string) [16]byte { return StreamKey(Hash([]byte(process)), []byte(stream)) }
	one := key("a", "a 1")
	if other := key("a", "a 2"); [4]byte(other[:]) != [4]byte(one[:]) || other == one {
		t.Errorf("two streams of a process have the keys %x and %x", one, other)
	}
	if other := key("b", "b 1"); [4]byte(other[:]) == [4]byte(one[:]) {
		t.Errorf("streams of two processes have the keys %x and %x", one, other)
	}
}
