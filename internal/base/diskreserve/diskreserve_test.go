package diskreserve

import "testing"

func TestReduce_CountsSparePagesDownToTheFloor(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct{ reserve, reusable, file, want int64 }{
		{-1, 100, 100, -1},
		{1, 100, 100, 1}, // 0 would mean that the member is too old to report it
		{8 * mib, 4 * mib, 20 * mib, 8 * mib},
		{8 * mib, 5 * mib, 20 * mib, 7 * mib},
		{8 * mib, 8 * mib, 20 * mib, 4 * mib},
		{8 * mib, 12 * mib, 20 * mib, 3 * mib},
		{8 * mib, 19 * mib, 20 * mib, 2 * mib},
		{1024 * mib, 128 * mib, 1024 * mib, 1024 * mib},
		{1024 * mib, 228 * mib, 1024 * mib, 924 * mib},
		{1024 * mib, 1100 * mib, 16000 * mib, 924 * mib},
		{1024 * mib, 1 << 40, 1 << 40, 256 * mib},
	} {
		if got := Reduce(c.reserve, c.reusable, c.file); got != c.want {
			t.Errorf("Reduce(%d, %d, %d) = %d, want %d", c.reserve, c.reusable, c.file, got, c.want)
		}
	}
}

func TestRoom_EndsWhereTheReserveIsReached(t *testing.T) {
	const reserve, reusable, file = 1024 << 20, 2000 << 20, 3000 << 20
	for _, free := range []int64{400 << 20, 700 << 20, reserve} {
		room := Room(reserve, reusable, file, free)
		if got := Reduce(reserve, reusable-room, file); got != free {
			t.Errorf("with %d bytes free, Room = %d, after which %d bytes are needed; want all of them", free, room, got)
		}
	}
}
