package window

// Run is a sequence of adjacent stored buckets of one width.
type Run struct {
	Width Width
	Span  Span // aligned to Width
}

// Buckets returns the number of buckets in the run.
func (r Run) Buckets() int64 { return r.Span.Seconds() / int64(r.Width) }

// Cover returns the fewest stored buckets that tile s, as runs in time order. Adjacent runs have
// different widths, so there are at most 2*len(t)-1 runs. s must be resolved; it is widened to the
// base width if it is not aligned.
//
// sealed[i] is the time up to which tier i is rolled up: the tier has the buckets that end by then,
// and no later ones. sealed[0] is ignored, because the base tier has all buckets. A tier without an
// element in sealed has no buckets.
func (t Tiers) Cover(s Span, sealed []int64) []Run { return t.CoverKept(s, sealed, nil) }

// CoverKept returns the fewest unexpired stored buckets that make up s, in time order. Time that no
// tier retains is omitted. s must be a result of Kept, for the same retention cutoffs or later
// ones.
//
// sealed[i] is the time up to which tier i is rolled up; see Cover. kept[i] is the retention cutoff
// of tier i. It must be aligned to tier i+1, and not be after sealed[i+1]. A nil kept means that
// nothing has expired.
func (t Tiers) CoverKept(s Span, sealed, kept []int64) []Run {
	if s.Empty() {
		return nil
	}
	usable := min(len(t), max(len(sealed), 1))
	return t.appendCover(nil, s.Outward(t.Base()), sealed, kept, usable-1)
}

// appendCover appends runs that tile the middle of s with tier i, and both ends with finer tiers.
//
// Widths nest, so two stored buckets are either disjoint or one contains the other. The widest
// stored buckets inside s are therefore disjoint. Any other tiling subdivides them, so it has more
// buckets.
func (t Tiers) appendCover(runs []Run, s Span, rolledUpTo, cutoffs []int64, i int) []Run {
	if i < len(cutoffs) {
		// Skip the time before this tier's retention cutoff, which a coarser tier has already
		// covered.
		s.From = max(s.From, t[i].Width.Floor(cutoffs[i]))
	}
	if s.From >= s.To {
		return runs
	}
	w := t[i].Width
	if i == 0 {
		return append(runs, Run{w, s})
	}
	inner := Span{From: w.Ceil(s.From), To: w.Floor(min(s.To, rolledUpTo[i]))}
	if inner.From >= inner.To {
		return t.appendCover(runs, s, rolledUpTo, cutoffs, i-1)
	}
	runs = t.appendCover(runs, Span{From: s.From, To: inner.From}, rolledUpTo, cutoffs, i-1)
	runs = append(runs, Run{w, inner})
	return t.appendCover(runs, Span{From: inner.To, To: s.To}, rolledUpTo, cutoffs, i-1)
}

// Finest returns the index of the finest tier that retains the time at, given each tier's retention
// cutoff in kept. If no tier retains it, Finest returns the last tier.
func (t Tiers) Finest(at int64, kept []int64) int {
	for i := range kept {
		if at >= kept[i] {
			return i
		}
	}
	return max(len(kept)-1, 0)
}

// Kept clips the resolved span s to the retained time, and widens each end to a whole bucket of the
// finest tier that retains it. kept[i] is the retention cutoff of tier i. The result is empty if
// all of s has expired.
func (t Tiers) Kept(s Span, kept []int64) Span {
	if len(kept) == 0 {
		return s.Outward(t.Base())
	}
	s.From = max(s.From, kept[len(kept)-1])
	if s.From >= s.To {
		return Span{kind: spanEmpty}
	}
	return Span{
		From: t[t.Finest(s.From, kept)].Width.Floor(s.From),
		To:   t[t.Finest(s.To, kept)].Width.Ceil(s.To),
	}
}
