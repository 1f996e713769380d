package window

// Run is a sequence of adjacent stored buckets of one width.
type Run struct {
	Width Width
	Span  Span // aligned to Width
}

// Buckets returns the number of buckets in the run.
func (r Run) Buckets() int64 { return r.Span.Seconds() / int64(r.Width) }

// Cover returns the fewest stored buckets that make up s, as runs in time order. The span must have
// absolute times, and is widened to whole base buckets. Adjacent runs have different widths, so
// there are at most 2*len(t)-1 runs.
//
// sealed[i] is the time up to which tier i has been rolled up. Cover uses only the buckets of that
// tier that end by then. It ignores sealed[0], because the base tier has all buckets. It does not
// use tiers beyond the end of the slice.
func (t Tiers) Cover(s Span, sealed []int64) []Run { return t.CoverKept(s, sealed, nil) }

// CoverKept returns the fewest unexpired buckets that make up s, in time order. It omits time that
// has expired in all tiers. The span must come from Tiers.Kept, called with the same or later
// retention cutoffs.
//
// sealed[i] is the time up to which tier i has been rolled up. kept[i] is the retention cutoff of
// tier i. Each cutoff must be aligned to the next tier, and be at most sealed[i+1]. Pass nil
// cutoffs if nothing has expired.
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
	if i < len(cutoffs) && s.From < cutoffs[i] {
		// Skip the time that has expired in this tier. A coarser tier has already covered it.
		s.From = max(s.From, t[i].Width.Floor(cutoffs[i]))
	}
	if s.From >= s.To {
		return runs
	}
	w := t[i].Width
	if i == 0 {
		return append(runs, Run{w, s})
	}

	var inner Span
	if s.To-s.From >= int64(w) { // most windows of a graph are shorter, and rounding needs slow divisions
		inner = Span{From: w.Ceil(s.From), To: w.Floor(min(s.To, rolledUpTo[i]))}
	}
	if inner.From >= inner.To {
		return t.appendCover(runs, s, rolledUpTo, cutoffs, i-1)
	}
	runs = t.appendCover(runs, Span{From: s.From, To: inner.From}, rolledUpTo, cutoffs, i-1)
	runs = append(runs, Run{w, inner})
	return t.appendCover(runs, Span{From: inner.To, To: s.To}, rolledUpTo, cutoffs, i-1)
}

// Finest returns the index of the finest tier that still retains the given time. If no tier does,
// it returns the last index. kept[i] is the retention cutoff of tier i.
func (t Tiers) Finest(at int64, kept []int64) int {
	for i := range kept {
		if at >= kept[i] {
			return i
		}
	}
	return max(len(kept)-1, 0)
}

// Kept returns the part of s that has not expired, widened to whole buckets. Each end uses the
// finest tier that still retains it. The span must have absolute times. kept[i] is the retention
// cutoff of tier i.
//
// The result is empty if all of s has expired.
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
