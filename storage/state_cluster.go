package storage

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// append writes
//
//	uvarint length . id . uvarint precision
//	uvarint tiers . per tier: uvarint width, uvarint node and fleet retention (s)
//
// The format has a record of its own, see appendFormat.
func (c *Cluster) append(b []byte) []byte {
	b = rows.AppendBytes(b, c.ID)
	b = binary.AppendUvarint(b, uint64(c.Precision))
	b = binary.AppendUvarint(b, uint64(len(c.Tiers)))
	for _, t := range c.Tiers {
		b = binary.AppendUvarint(b, uint64(t.Width))
		b = binary.AppendUvarint(b, uint64(t.KeepNode))
		b = binary.AppendUvarint(b, uint64(t.KeepFleet))
	}
	return b
}

func parseCluster(b []byte) (Cluster, error) {
	r := binread.Reader{Rest: b}
	c := Cluster{ID: string(r.Bytes("cluster id", maxClusterID)), Precision: int(r.Number("precision", sketch.MaxPrecision))}
	for range r.Number("tiers", rows.MaxTiers) {
		c.Tiers = append(c.Tiers, window.Tier{
			Width:    window.Width(r.Number("width", math.MaxInt64)),
			KeepNode: int64(r.Number("node retention", math.MaxInt64)), KeepFleet: int64(r.Number("fleet retention", math.MaxInt64)),
		})
	}
	if err := r.Done(); err != nil {
		return Cluster{}, err
	}
	return c, c.check()
}

func (c *Cluster) check() error {
	if c.ID == "" || len(c.ID) > maxClusterID {
		return fmt.Errorf("cluster id of %d bytes", len(c.ID))
	}
	if c.Precision < sketch.MinPrecision || c.Precision > sketch.MaxPrecision {
		return fmt.Errorf("precision %d is none of %d to %d", c.Precision, sketch.MinPrecision, sketch.MaxPrecision)
	}
	if err := c.Format.check(); err != nil {
		return err
	}
	return c.Tiers.Check()
}

// sameIdentity reports whether two states can be of one cluster: retention and format may have
// changed between them.
func (c Cluster) sameIdentity(o Cluster) bool {
	return c.ID == o.ID && c.Precision == o.Precision && c.Tiers.SameWidths(o.Tiers)
}

func (c Cluster) equal(o Cluster) bool {
	return c.Format == o.Format && string(c.append(nil)) == string(o.append(nil))
}
