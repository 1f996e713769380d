package archive

import (
	"encoding/binary"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// NodeBounds holds, for 64 consecutive nodes, time bounds that cover their values in any metric and the
// time in which they were live. The bounds only grow. Nodes are numbered in order of first appearance,
// so neighbours start at similar times and can share one lower bound. The encoding is:
//
//	span Span . u64 BE WithValues . per node: zigzag (end - end of the node before), in ticks
type NodeBounds struct {
	Span       window.Span // encloses the bounds of all nodes
	WithValues uint64      // bit i is set if node i ever had a value
	// ends holds a time after each node's data; see ticksAfter. It is 0 for a node without data.
	ends [rows.GroupSize]uint32
}

// Widen widens the bounds of a node to include a span that is not empty.
func (b *NodeBounds) Widen(node uint32, s window.Span) {
	b.Span = spanset.Enclosing(b.Span, s)
	end := &b.ends[node%rows.GroupSize]
	*end = max(*end, ticksAfter(s.To-1))
}

// AddValues is Widen for the span of a node's values.
func (b *NodeBounds) AddValues(node uint32, s window.Span) {
	b.Widen(node, s)
	b.WithValues |= 1 << (node % rows.GroupSize)
}

// Merge widens b to include o.
func (b *NodeBounds) Merge(o *NodeBounds) {
	b.Span = spanset.Enclosing(b.Span, o.Span)
	b.WithValues |= o.WithValues
	for i := range b.ends {
		b.ends[i] = max(b.ends[i], o.ends[i])
	}
}

// Select returns a bit for each node that may have data both before one time and from another on.
func (b *NodeBounds) Select(firstBefore, lastFrom int64) (mask uint64) {
	if b.Span.Empty() || b.Span.From >= firstBefore || b.Span.To <= lastFrom {
		return 0
	}

	for i, end := range b.ends {
		if end != 0 && window.MinTime+int64(end)*tickSeconds >= lastFrom {
			mask |= 1 << i
		}
	}
	return mask
}

func (b *NodeBounds) append(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(appendSpan(dst, b.Span, 0), b.WithValues)
	previous := int64(0)
	for _, end := range b.ends {
		dst = binary.AppendVarint(dst, int64(end)-previous)
		previous = int64(end)
	}
	return dst
}

func (b *NodeBounds) read(r *binread.Reader) {
	b.Span = readSpan(r, "span", 0)
	b.WithValues = r.Uint64("nodes with values")

	end := int64(0)
	for i := range b.ends {
		if end += r.Varint("end"); end < 0 || end > math.MaxUint32 {
			r.Fail("end: out of range")
		}
		b.ends[i] = uint32(end)
	}
}

func nodeGroupKey(group uint32) rows.Key { return rows.Key{Start: sectionNodeGroups, Metric: group} }

// NodeBounds returns the stored bounds of a group, which are empty if there are none. For a resident
// group, they cover only its series in archived metrics.
func (a Archive) NodeBounds(group uint32) (b NodeBounds, err error) {
	_, err = a.read(tableCatalogue, nodeGroupKey(group), b.read)
	return b, err
}

// WidenNodeBounds widens the stored bounds of a group to include b.
func (a Archive) WidenNodeBounds(group uint32, b NodeBounds) error {
	old, err := a.NodeBounds(group)
	b.Merge(&old)
	if err != nil || b == old {
		return err
	}

	a.Rows.Blocks(tableCatalogue).Put(nodeGroupKey(group), b.append(nil))
	a.deleteExtent(ownerOfNodeGroups, Extent{ID: group, Span: old.Span})
	a.putExtent(ownerOfNodeGroups, Extent{ID: group, Span: b.Span})
	return nil
}

// SelectNodes adds to a set the nodes that NodeBounds.Select finds in the stored bounds.
func (a Archive) SelectNodes(nodes *rows.NodeSet, firstBefore, lastFrom int64) error {
	extents, err := a.extents(ownerOfNodeGroups, firstBefore, lastFrom)
	if err != nil {
		return err
	}

	for _, e := range extents {
		b, err := a.NodeBounds(e.ID)
		if err != nil {
			return err
		}
		nodes.AddWord(e.ID, b.Select(firstBefore, lastFrom))
	}
	return nil
}

// ResidentGroups lists the node groups that are not archived. In the zero value, none is archived. The
// encoding is: uvarint Limit . the node set of Below, unless that is empty.
type ResidentGroups struct {
	Limit uint32       // all groups from here on are resident
	Below rows.NodeSet // the resident groups below Limit
}

// Next returns the first resident group from the given one on.
func (g *ResidentGroups) Next(group uint32) uint32 {
	if next := g.Below.Ceil(int64(group)); next >= 0 {
		return uint32(next)
	}
	return max(group, g.Limit)
}

// Add makes a group resident.
func (g *ResidentGroups) Add(group uint32) {
	if group < g.Limit {
		g.Below.Add(group)
	}
}

// Remove makes a group archived.
func (g *ResidentGroups) Remove(group uint32) {
	for ; g.Limit <= group; g.Limit++ {
		g.Below.Add(g.Limit)
	}
	g.Below.Remove(group)
}

func (g *ResidentGroups) read(r *binread.Reader) {
	g.Limit = uint32(r.Number("limit", math.MaxUint32/rows.GroupSize))
	if set := r.Next("groups", len(r.Rest)); len(set) > 0 {
		if err := g.Below.Union(set, g.Limit); err != nil {
			r.Fail("%w", err)
		}
	}
}

// ResidentGroups returns the groups that are not archived.
func (a Archive) ResidentGroups() (*ResidentGroups, error) {
	g := new(ResidentGroups)
	_, err := a.read(tableCatalogue, rows.Key{Start: sectionResidentGroups}, g.read)
	return g, err
}

// PutResidentGroups stores the groups that are not archived.
func (a Archive) PutResidentGroups(g *ResidentGroups) {
	value := binary.AppendUvarint(nil, uint64(g.Limit))
	if g.Below.Count > 0 {
		value = rows.AppendNodeSet(value, g.Below.AppendTo(nil))
	}
	a.Rows.Blocks(tableCatalogue).Put(rows.Key{Start: sectionResidentGroups}, value)
}
