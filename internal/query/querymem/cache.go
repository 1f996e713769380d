package querymem

// A cache gets at most the budget divided by cacheDivisor, and at most maxCacheBytes. A larger cache serves more
// metrics, and raises the memory of a process without running queries.
const (
	cacheDivisor  = 8
	maxCacheBytes = 128 << 20
)

// Cache holds memory between queries. Its methods must not call the Budget or an Account.
type Cache interface {
	// SetLimit frees the memory beyond a size, and keeps the cache within it.
	SetLimit(limitBytes int64)
	// SizeBytes returns the memory in use.
	SizeBytes() int64
}

// LendTo lets a cache use memory that no query of a's budget holds, also after the request has ended. Queries
// take that memory back as they grow, so a cache never delays one. A budget has one cache, and empties the
// previous one. a must not be nil.
func (a *Account) LendTo(c Cache) {
	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.cache == c {
		return
	}

	if b.cache != nil {
		b.cache.SetLimit(0)
	}
	b.cache = c
	b.cacheLimitBytes = -1
	b.resizeCache()
}

// resizeCache fits the cache into the memory that queries leave. Budget.mu is held.
func (b *Budget) resizeCache() {
	var size int64
	for _, c := range b.classes {
		size += c.ShareBytes
	}

	limit := max(0, min(size-b.usedBytes(), size/cacheDivisor, maxCacheBytes))
	if b.cache != nil && limit != b.cacheLimitBytes {
		b.cacheLimitBytes = limit
		b.cache.SetLimit(limit)
	}
}

// CacheBytes returns the memory that the cache holds.
func (b *Budget) CacheBytes() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.cache == nil {
		return 0
	}
	return b.cache.SizeBytes()
}
