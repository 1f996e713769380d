package intake

import (
	"crypto/sha256"
	"encoding/binary"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

// Point is a point of one stream of another system, and where its values belong. Package
// stream says what it adds.
type Point struct {
	Metric window.Metric
	Node   string

	// Stream locates the checkpoint of the stream.
	Stream stream.Identity

	stream.Point
}

// StreamKey returns the key of a stream from what identifies it in the other system. It begins
// with a hash of what identifies the process: one that exports changes the memories of all its
// streams, and keys side by side lie in few pages of a member's file.
func StreamKey(process, stream []byte) [16]byte {
	const shared = 4 // bytes; what is left tells streams apart
	of, one := sha256.Sum256(process), sha256.Sum256(stream)
	copy(one[:shared], of[:shared])
	return [16]byte(one[:16])
}

// Hash returns a hash that is never 0. Stored checkpoints depend on it.
func Hash(b []byte) uint64 {
	sum := sha256.Sum256(b)
	return max(1, binary.BigEndian.Uint64(sum[:]))
}

// GroupHash is Hash for stream.Identity.Group.
func GroupHash(b []byte) uint32 { return max(1, uint32(Hash(b)>>32)) }

// Finite returns a pointer to v, or nil if v is infinite or NaN.
func Finite(v float64) *float64 {
	if math.IsNaN(v) || math.IsInf(v, 0) {
		return nil
	}
	return &v
}
