package intake

import (
	"hash/maphash"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// MemberCollisionLimit is how many names a member watches for each protocol. More
	// would take more memory. With fewer, a large fleet has collisions without a warning.
	MemberCollisionLimit = 20_000

	// maxLoggedName is how much of a name Collisions keeps for its warning.
	maxLoggedName = 256
)

// Collisions warns when different incoming names map to the same metric or label, as a.b
// and a-b do. It warns once for each metric or label. It is safe for concurrent use.
type Collisions struct {
	log       *slog.Logger
	limit     int
	seed      maphash.Seed
	sawMapped atomic.Bool // see Active

	mu    sync.Mutex
	first map[uint64]firstName // by the hash of the mapped name
}

// firstName is the incoming name that reached a metric or label first.
type firstName struct {
	hash    uint64
	excerpt string
	warned  bool
}

// NewCollisions returns a Collisions that watches the first limit metrics and labels,
// with at most about 350 bytes for each.
func NewCollisions(limit int, log *slog.Logger) *Collisions {
	return &Collisions{log: log, limit: limit, seed: maphash.MakeSeed(), first: make(map[uint64]firstName)}
}

// Active reports whether any observed name was changed by the mapping. Until then there
// is no collision, so a caller whose senders repeat their names may skip unchanged ones.
func (c *Collisions) Active() bool { return c.sawMapped.Load() }

// ObserveMetric notes that an incoming name was mapped to metric.
func (c *Collisions) ObserveMetric(metric, incoming string) {
	if first, collides := c.record(maphash.String(c.seed, metric), incoming, metric != incoming); collides {
		c.log.Warn("different names are counted as one metric; rename one to keep them apart",
			"metric", excerptOf(metric), "first", first, "second", excerptOf(incoming))
	}
}

// ObserveLabel notes an incoming label name of m.
func (c *Collisions) ObserveLabel(m window.Metric, incoming string) {
	var buffer [128]byte
	label, ok := appendName(buffer[:0], incoming, false)
	if !ok {
		return // a label without a value, which m does not have
	}
	key := maphash.Comparable(c.seed, [2]uint64{maphash.String(c.seed, m.Name()), maphash.Bytes(c.seed, label)})
	if first, collides := c.record(key, incoming, string(label) != incoming); collides {
		c.log.Warn("different names are counted as one label; rename one to keep them apart",
			"metric", excerptOf(m.Name()), "label", excerptOf(string(label)), "first", first, "second", excerptOf(incoming))
	}
}

// record returns the first name under key if incoming is the first to differ from it.
func (c *Collisions) record(key uint64, incoming string, mapped bool) (first string, collides bool) {
	if mapped && !c.sawMapped.Load() {
		c.sawMapped.Store(true)
	}
	hash := maphash.String(c.seed, incoming)
	c.mu.Lock()
	defer c.mu.Unlock()
	known, ok := c.first[key]
	switch {
	case !ok && len(c.first) < c.limit:
		c.first[key] = firstName{hash: hash, excerpt: excerptOf(incoming)}
	case ok && !known.warned && known.hash != hash:
		c.first[key] = firstName{warned: true}
		return known.excerpt, true
	}
	return "", false
}

// excerptOf returns a copy, because name may be a part of a large request.
func excerptOf(name string) string { return strings.Clone(Shorten(name, maxLoggedName)) }
