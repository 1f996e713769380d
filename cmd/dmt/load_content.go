package main

import (
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"math"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
)

// contentSum makes an id of rows and the metric that they are counted for. What the
// flags of a load change is in the rows. The cluster knows a load by this id for a
// week: with another layout, a load that is repeated over the upgrade counts twice.
//
//	node, a 0 byte, time (i64 LE), 1 and the value as i64 LE, or 0 and its float64 bits,
//	or 2, width (i64 LE), metric, a 0 byte and the encoded sketch;
//	with label columns, then 3, the metric and a 0 byte
type contentSum struct {
	hash hash.Hash
	row  []byte
}

func newContentSum(metric string) *contentSum {
	s := &contentSum{hash: sha256.New()}
	s.hash.Write([]byte("dmt load\x00" + metric + "\x00"))
	return s
}

func (s *contentSum) add(r datafile.Row) {
	s.row = append(append(s.row[:0], r.Node...), 0)
	s.row = binary.LittleEndian.AppendUint64(s.row, uint64(r.Unix))
	if r.Stored != nil {
		s.row = binary.LittleEndian.AppendUint64(append(s.row, 2), uint64(r.Stored.Width))
		s.row = append(append(s.row, r.Stored.Metric...), 0)
		s.row, _ = r.Stored.Sketch.AppendBinary(s.row) // the error is always nil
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

func (s *contentSum) id() [16]byte { return [16]byte(s.hash.Sum(nil)) }

// again returns the id of the same content where it is counted once more.
func again(id [16]byte) [16]byte {
	sum := sha256.Sum256(id[:])
	return [16]byte(sum[:16])
}
