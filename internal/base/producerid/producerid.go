// Package producerid derives the producer ID under which a batch is resubmitted.
package producerid

import (
	"crypto/sha256"
	"encoding/binary"
)

// Derive returns a replacement producer ID from a batch's producer ID and sequence number. A
// cluster that has lost a producer's earlier sequence numbers rejects its later batches. Such a
// batch is resubmitted under the replacement ID, with sequence number 1.
//
// The client and dmt salvage derive the same ID, so the batch is counted once even if both resubmit
// it.
func Derive(producer [16]byte, number uint64) [16]byte {
	b := append([]byte("dmt second name\x00"), producer[:]...)
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(b, number))
	return [16]byte(sum[:16])
}
