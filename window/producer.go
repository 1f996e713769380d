package window

import (
	"crypto/sha256"
	"encoding/binary"
)

// SecondName returns the fallback producer ID of a batch. It is used when the cluster rejects the
// batch under its own ID, because the cluster has lost the producer's earlier sequence numbers. The
// batch is then resubmitted with sequence number 1 under the fallback ID. The client and a salvage
// of a member's log derive the same ID, so the batch is counted once even if both resubmit it.
func SecondName(producer [16]byte, number uint64) [16]byte {
	b := append([]byte("dmt second name\x00"), producer[:]...)
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(b, number))
	return [16]byte(sum[:16])
}
