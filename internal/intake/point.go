package intake

import (
	"bytes"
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

// StreamKey returns the key of a stream from its identity in the other system. It begins
// with process, the Hash of the process's identity: an export changes the checkpoints of
// all streams of a process, and adjacent keys lie in few pages of a member's file.
func StreamKey(process uint64, stream []byte) [16]byte {
	return StreamKeyOfSum(process, sha256.Sum256(stream))
}

// StreamKeyOfSum is StreamKey for the SHA-256 of the stream's identity.
func StreamKeyOfSum(process uint64, sum [sha256.Size]byte) [16]byte {
	binary.BigEndian.PutUint32(sum[:], uint32(process>>32)) // the rest tells streams apart
	return [16]byte(sum[:16])
}

// Hash returns a hash that is never 0. Stored checkpoints depend on it.
func Hash(b []byte) uint64 {
	sum := sha256.Sum256(b)
	return max(1, binary.BigEndian.Uint64(sum[:]))
}

// Hasher computes Hash once for a run of equal inputs. Senders list the series of a target
// or an instrument together. The zero value is ready for use.
type Hasher struct {
	input []byte
	hash  uint64
}

// Hash returns the Hash of b.
func (h *Hasher) Hash(b []byte) uint64 {
	if h.hash == 0 || !bytes.Equal(b, h.input) {
		h.input, h.hash = append(h.input[:0], b...), Hash(b)
	}
	return h.hash
}

// Group converts a Hash to a stream.Identity.Group.
func Group(hash uint64) uint32 { return max(1, uint32(hash>>32)) }

// Finite returns a pointer to v, or nil if v is infinite or NaN.
func Finite(v float64) *float64 {
	if math.IsNaN(v) || math.IsInf(v, 0) {
		return nil
	}
	return &v
}
