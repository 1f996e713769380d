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
	// MemberCollisionLimit is how many names a member tracks per protocol to detect name
	// collisions. A larger limit uses more memory. With a smaller limit, collisions in a large
	// fleet go unreported.
	MemberCollisionLimit = 20_000

	// maxLoggedNameBytes is the length to which Collisions truncates a name for its warning.
	maxLoggedNameBytes = 256
)

// Collisions warns when different incoming names map to the same metric or label, as a.b
// and a-b do. It warns once for each metric or label. It is safe for concurrent use.
type Collisions struct {
	log                 *slog.Logger
	maxNames            int
	seed                maphash.Seed
	hasSanitisedAnyName atomic.Bool // true once any incoming name had to be changed to make it valid

	mu              sync.Mutex
	firstNameByHash map[uint64]firstSeenName // keyed by the hash of the mapped name
}

// firstSeenName is the first incoming name that was mapped to a given metric or label.
type firstSeenName struct {
	hash              uint64
	truncatedName     string
	isCollisionLogged bool
}

// NewCollisions returns a Collisions that tracks up to limit metrics and labels, using at most
// about 350 bytes for each.
func NewCollisions(limit int, log *slog.Logger) *Collisions {
	return &Collisions{log: log, maxNames: limit, seed: maphash.MakeSeed(), firstNameByHash: make(map[uint64]firstSeenName)}
}

// Active reports whether any observed name had to be changed to make it valid. While Active is
// false, no two names can collide. A caller may then leave valid names unobserved, if it will
// receive them again later.
func (c *Collisions) Active() bool { return c.hasSanitisedAnyName.Load() }

// ObserveMetric records that an incoming name was mapped to metric.
func (c *Collisions) ObserveMetric(metric, incoming string) {
	if first, collides := c.recordName(maphash.String(c.seed, metric), incoming, metric != incoming); collides {
		c.log.Warn("different names are counted as one metric; rename one to keep them apart",
			"metric", truncatedCopy(metric), "first", first, "second", truncatedCopy(incoming))
	}
}

// forgetMetric frees the entry of a metric.
func (c *Collisions) forgetMetric(metric string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.firstNameByHash, maphash.String(c.seed, metric))
}

// ObserveLabel records a label name of metric m as the sender spelled it. It logs a warning if
// another spelling maps to the same label.
func (c *Collisions) ObserveLabel(m window.Metric, incoming string) {
	var buffer [128]byte
	label, ok := appendName(buffer[:0], incoming, false)
	if !ok {
		return // an invalid name cannot collide, because such a label is never stored
	}
	key := maphash.Comparable(c.seed, [2]uint64{maphash.String(c.seed, m.Name()), maphash.Bytes(c.seed, label)})
	if first, collides := c.recordName(key, incoming, string(label) != incoming); collides {
		c.log.Warn("different names are counted as one label; rename one to keep them apart",
			"metric", truncatedCopy(m.Name()), "label", truncatedCopy(string(label)), "first", first, "second", truncatedCopy(incoming))
	}
}

// recordName detects two spellings of a name that map to the same valid name. key is the hash of
// the valid name, incoming is the sender's spelling, and mapped is true if the two differ. On a
// collision, recordName returns the spelling that it saw first. It reports each collision only
// once.
func (c *Collisions) recordName(key uint64, incoming string, mapped bool) (first string, collides bool) {
	if mapped && !c.hasSanitisedAnyName.Load() {
		c.hasSanitisedAnyName.Store(true)
	}
	hash := maphash.String(c.seed, incoming)
	c.mu.Lock()
	defer c.mu.Unlock()
	known, ok := c.firstNameByHash[key]
	switch {
	case !ok && len(c.firstNameByHash) < c.maxNames:
		c.firstNameByHash[key] = firstSeenName{hash: hash, truncatedName: truncatedCopy(incoming)}
	case ok && !known.isCollisionLogged && known.hash != hash:
		c.firstNameByHash[key] = firstSeenName{isCollisionLogged: true}
		return known.truncatedName, true
	}
	return "", false
}

// truncatedCopy returns a truncated copy of name. It copies because name may point into a large
// request.
func truncatedCopy(name string) string { return strings.Clone(Shorten(name, maxLoggedNameBytes)) }
