package raftfsm

import (
	"encoding/binary"
	"hash/crc32"
	"testing"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/storage"
)

func encodeAll(t testing.TB, clockMs int64, batches []storage.Batch) []byte {
	t.Helper()
	p, err := codec.BatchPayload(batches)
	if err != nil {
		t.Fatalf("BatchPayload = %v", err)
	}
	return codec.EncodePayloads(clockMs, &p)
}

// rawEntry returns an entry of any kind with a valid header and checksum.
func rawEntry(kind byte, body []byte) []byte {
	b := append([]byte{1, kind, 0, 0}, body...)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
}
