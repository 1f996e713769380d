package main

import (
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"math"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
)

// contentHash computes the ID of a load from its metric and its parsed rows, so flags affect the ID
// only through the rows. The cluster remembers the ID for a week. If this encoding changed, a load
// repeated across the upgrade would be counted twice. Each row is hashed as:
//
//	node, a 0 byte, time (i64 LE), 1 and the value as i64 LE, or 0 and its float64 bits,
//	or 2, width (i64 LE), metric, a 0 byte and the encoded sketch;
//	with label columns, then 3, the metric and a 0 byte
type contentHash struct {
	hash hash.Hash
	row  []byte
}

func newContentHash(metric string) *contentHash {
	s := &contentHash{hash: sha256.New()}
	s.hash.Write([]byte("dmt load\x00" + metric + "\x00"))
	return s
}

func (s *contentHash) add(r datafile.Row) {
	s.row = append(append(s.row[:0], r.Node...), 0)
	s.row = binary.LittleEndian.AppendUint64(s.row, uint64(r.Unix))
	if r.Exported != nil {
		s.row = binary.LittleEndian.AppendUint64(append(s.row, 2), uint64(r.Exported.Width))
		s.row = append(append(s.row, r.Exported.Metric...), 0)
		s.row, _ = r.Exported.Sketch.AppendBinary(s.row) // AppendBinary never fails
	} else if n, whole := r.Value.Int64(); whole {
		s.row = binary.LittleEndian.AppendUint64(append(s.row, 1), uint64(n))
	} else {
		s.row = binary.LittleEndian.AppendUint64(append(s.row, 0), math.Float64bits(r.Value.Float64()))
	}
	if r.Metric != "" {
		s.row = append(append(append(s.row, 3), r.Metric...), 0)
	}
	s.hash.Write(s.row)
}

func (s *contentHash) id() [16]byte { return [16]byte(s.hash.Sum(nil)) }

// nextLoadID derives a new ID for loading the same content a second time in one command.
func nextLoadID(id [16]byte) [16]byte {
	sum := sha256.Sum256(id[:])
	return [16]byte(sum[:16])
}
