package sketch

import (
	"math"
	"sort"
)

// Profile is what a sketch knows of each of its values, laid out so that many
// questions about the shape of the distribution cost little: groups of values
// in ascending order, each with the interval that holds all of them.
type Profile struct {
	head    Sketch // all but the bins
	source  orderer
	groups  []group
	overlay *overlay // nil unless the sketch is layered
}

// group is count values that lie in [lower, upper]. Groups ascend: no value of
// one is greater than any of the next. In a layered sketch their intervals may overlap.
type group struct {
	lower, upper Number
	count        uint64
	below        uint64 // values in the groups before
}

// Profile returns what s knows of its values. It is valid until s changes.
func (s *Sketch) Profile() *Profile {
	p := new(Profile)
	if s.extra != nil {
		p.setOverlay(s.overlay())
		return p
	}
	p.begin(s, s)
	for b := range s.baseBins() {
		p.push(b.Lower, b.Upper, b.Count)
	}
	p.end()
	return p
}

// Profile returns what Sketch().Profile() does, without making the sketch. It is
// valid until the accumulator changes, or is asked for another.
func (a *Accumulator) Profile() *Profile {
	p := &a.profile
	if a.layered() {
		p.setOverlay(a.overlay())
		return p
	}
	a.fit()
	p.begin(&a.head, a)
	side := &a.sides[negativeSide]
	counts := side.used()
	for k := len(counts) - 1; k >= 0; k-- {
		if counts[k] > 0 {
			l, u := a.head.span(side.from+int32(k), true)
			p.push(l, u, counts[k])
		}
	}
	if a.head.zeros > 0 {
		p.push(Number{}, Number{}, a.head.zeros)
	}
	side = &a.sides[positiveSide]
	for k, count := range side.used() {
		if count > 0 {
			l, u := a.head.span(side.from+int32(k), false)
			p.push(l, u, count)
		}
	}
	p.end()
	return p
}

func (p *Profile) setOverlay(o *overlay) {
	*p = Profile{head: o.head, source: o, groups: o.appendGroups(p.groups[:0]), overlay: o}
	if layer := o.onlyLayer(); layer != nil {
		p.source = layer
	}
}

// begin empties the profile. The least value is a group of its own where it is
// known: the bin that it is taken from holds one less.
func (p *Profile) begin(head *Sketch, source orderer) {
	p.head, p.source, p.groups, p.overlay = *head, source, p.groups[:0], nil
	p.head.negative, p.head.positive = nil, nil
	if !p.head.bounds && p.head.count > 0 {
		p.groups = append(p.groups, group{p.head.min, p.head.min, 1, 0})
	}
}

func (p *Profile) push(lower, upper Number, count uint64) {
	below := p.placed()
	if lower == p.head.min && !p.head.bounds {
		count-- // the least value, which is in this bin and in no other
	}
	if count > 0 {
		p.groups = append(p.groups, group{lower, upper, count, below})
	}
}

// placed returns how many values are in groups.
func (p *Profile) placed() uint64 {
	if len(p.groups) == 0 {
		return 0
	}
	last := &p.groups[len(p.groups)-1]
	return last.below + last.count
}

// end takes the greatest value out of the last bin, where it is known.
func (p *Profile) end() {
	if p.head.bounds || p.head.count < 2 {
		return
	}
	last := &p.groups[len(p.groups)-1]
	if last.count--; last.count == 0 {
		p.groups = p.groups[:len(p.groups)-1]
	}
	p.groups = append(p.groups, group{p.head.max, p.head.max, 1, p.head.count - 1})
}

// Count returns how many values there are.
func (p *Profile) Count() uint64 { return p.head.count }

// Min returns the least value. See Sketch.Min.
func (p *Profile) Min() Number { return p.head.min }

// Max returns the greatest value. See Sketch.Max.
func (p *Profile) Max() Number { return p.head.max }

// Extent returns a finite range of the values, for an axis. It is Min and Max, unless
// they are open: then it begins at 0 or at the first edge, and ends at the last edge.
// A zero threshold alone does not make it begin below 0.
func (p *Profile) Extent() (low, high Number) {
	low, high = p.head.min, p.head.max
	if o := p.overlay; o != nil && (o.openMin || !o.exactMin && o.spreads.from == 0) {
		low = number(o.spreads.from)
	}
	if o := p.overlay; o != nil && o.openMax {
		high = number(o.spreads.to)
	}
	return low, high
}

// Integers tells whether every value is an integer in the range of int64.
func (p *Profile) Integers() bool { return !p.head.floats }

// Nearest returns the least magnitude that a value other than zero can have, 0
// if there is none. Explicit buckets that reach zero are left out.
func (p *Profile) Nearest() Number {
	var nearest Number
	for i := range p.groups {
		g := &p.groups[i]
		switch {
		case g.upper.sign() < 0:
			nearest = g.upper.neg()
		case g.lower.sign() > 0:
			if nearest == (Number{}) || g.lower.less(nearest) {
				return g.lower
			}
			return nearest
		}
	}
	return nearest
}

// Ranks tells how many values are below some x, or at most x.
type Ranks struct {
	// Lower ≤ truth ≤ Upper, always.
	Lower, Upper uint64

	// Value is the best guess: where x cuts a bin, the part of it that lies below
	// x if values are spread evenly. It never falls as x rises.
	Value uint64
}

// Exact tells that the truth is known.
func (r Ranks) Exact() bool { return r.Lower == r.Upper }

// minus returns how many values there are between two ranks: r less those
// before, which are no more.
func (r Ranks) minus(before Ranks) Ranks {
	d := Ranks{Upper: r.Upper - before.Lower}
	if r.Value > before.Value { // beyond 2^53 a float64 may confuse the two
		d.Value = r.Value - before.Value
	}
	if r.Lower > before.Upper {
		d.Lower = r.Lower - before.Upper
	}
	return d
}

// Rank returns how many of the values are less than or equal to x. It is exact
// wherever no bin holds values on both sides of x. For more than one x, ask the
// Profile.
func (s *Sketch) Rank(x Number) Ranks { return s.Profile().AtMost(x.Real()) }

// AtMost returns how many of the values are less than or equal to x, which may
// be an infinity.
func (p *Profile) AtMost(x Real) Ranks {
	return p.rank(x, false, func(g *group) bool { return g.upper.Real().Cmp(x) <= 0 })
}

// Below returns how many of the values are less than x, which may be an
// infinity.
func (p *Profile) Below(x Real) Ranks {
	return p.rank(x, true, func(g *group) bool { return g.upper.Real().Cmp(x) < 0 })
}

// Between returns how many of the values lie from one real to another, from ≤
// to, each end part of the range or not.
//
// Where both ends cut the same bin nothing is known of it, and where they cut
// two, each leaves its own bin open: so the difference of the ranks says all
// that the bins say, unless they overlap.
func (p *Profile) Between(from, to Real, openFrom, openTo bool) Ranks {
	upTo, before := p.AtMost, p.Below
	if openTo {
		upTo = p.Below
	}
	if openFrom {
		before = p.AtMost
	}
	if from == to && (openFrom || openTo) {
		return Ranks{}
	}
	return p.raiseLower(upTo(to).minus(before(from)), limit{from, !openFrom}, limit{to, openTo})
}

// raiseLower improves the count between two limits in a layered sketch. There a range that
// spans both would cancel values that are certainly between them.
func (p *Profile) raiseLower(r Ranks, from, to limit) Ranks {
	if p.overlay != nil && r.Lower < r.Value && p.overlay.onlyLayer() == nil {
		r.Lower = max(r.Lower, min(r.Value, p.overlay.inside(from, to)))
	}
	return r
}

// rank counts the groups that are all at or below x. If x cuts the next one, any
// part of that may be; its least value alone would not be cut.
func (p *Profile) rank(x Real, strict bool, whole func(*group) bool) Ranks {
	if p.overlay != nil {
		return p.overlay.rank(limit{x, strict})
	}
	k := sort.Search(len(p.groups), func(k int) bool { return !whole(&p.groups[k]) })
	if k == len(p.groups) {
		return Ranks{p.head.count, p.head.count, p.head.count}
	}
	g := &p.groups[k]
	r := Ranks{g.below, g.below, g.below}
	if c := x.Cmp(g.lower.Real()); c < 0 || strict && c == 0 {
		return r
	}
	r.Upper += g.count
	r.Value += g.part(x.Float64(), !p.head.floats, strict)
	return r
}

// part returns how many of a group's values lie below x, or at most there, if
// they are spread evenly: over the reals from l to u, or the integers among them.
func (g *group) part(x float64, integers, strict bool) uint64 {
	l, u := g.lower.Float64(), g.upper.Float64()
	width := u - l
	if integers { // as many as lie below the next one
		width++
		u++
		if strict {
			x = math.Ceil(x)
		} else {
			x = math.Floor(x) + 1
		}
	}
	wanted := math.Min(math.Max(x, l), u) - l
	if width == 0 {
		return g.count / 2 // integers beyond 2^53, among floats
	}
	// The count as a float64 may be rounded up.
	return min(uint64(float64(wanted/width)*float64(g.count)), g.count)
}
