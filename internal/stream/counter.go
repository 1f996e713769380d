package stream

// AreClose reports whether two totals may be readings of one counter at nearly the same time, as
// when two scrapers race.
func AreClose(a, b uint64) bool { return max(a, b)-min(a, b) <= min(max(a, b)/8, MaxFirstValues) }
