package overlap

// changedShare is the inverse of the share of values that may be stored in another bin, as is that of a line which was
// half written when it was loaded. With a larger share, other values would more often pass for deleted ones.
const changedShare = 20

// FindAdded reports whether any bucket of the added values has stored ones, and whether these include all added
// values. The nodes must have no known values.
func FindAdded(nodes []*Node) (mayHaveSome, hasAll bool) {
	var total, byCount, byBin uint64
	for _, n := range nodes {
		for _, b := range n.added {
			total += b.Sketch.Count()
		}

		for _, p := range n.pairBuckets() {
			count := min(p.added.count, p.stored.count)
			byCount += count

			// The bins of an external histogram change with the values that it is merged with.
			if !p.added.isInexact && !p.stored.isInexact {
				count = p.added.countCommon(&p.stored)
			}
			byBin += count
		}
	}
	return byCount > 0, byCount == total && byBin > 0 && total-byBin <= 1+total/changedShare
}
