package stream

// scrapeSeconds holds the Unix seconds of the newest scrapes of all sources, as bitmaps of 64 seconds.
// The zero value is empty.
type scrapeSeconds struct {
	words recentMap[uint64, uint64] // by wordKey
}

// wordKey hashes a source and the word of a second. Collisions of 64 bits are negligible.
func wordKey(source Source, second int64) uint64 {
	const multiplier = 0x9e3779b97f4a7c15
	return (source.Sender*multiplier+source.Replica)*multiplier + uint64(second>>6)
}

func (s *scrapeSeconds) add(source Source, second int64) {
	key := wordKey(source, second)
	s.words.set(key, s.words.get(key)|1<<(second&63), maxRecurrences)
}

// hasAny reports whether the source was scraped in a half-open span of seconds.
func (s *scrapeSeconds) hasAny(source Source, from, to int64) bool {
	for from < to {
		word := s.words.get(wordKey(source, from)) >> (from & 63)
		seconds := min(to-from, 64-from&63)
		if word<<(64-seconds) != 0 {
			return true
		}
		from += seconds
	}
	return false
}
