package storage

import (
	"math/bits"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// recentNodes counts the distinct nodes of a sliding window, without a set for each slice.
// It files each node under the last slice that had it, 64 nodes at a time.
type recentNodes struct {
	pages   []*[64][]lastSeen // by word, as in rows.NodeSet; the entries of a word share no node
	bySlice []int             // nodes that each slice was the last to have
	first   int               // oldest slice of the window
	count   int               // sum of bySlice from first on
}

// lastSeen is the nodes of a word that one slice was the last to have.
type lastSeen struct {
	slice int
	nodes uint64
}

// add appends a slice with the nodes of a set.
func (r *recentNodes) add(set *rows.NodeSet) {
	slice := len(r.bySlice)
	r.bySlice = append(r.bySlice, set.Count)
	r.count += set.Count
	for i, word := range set.Words() {
		entries := r.entries(i)
		kept := (*entries)[:0]
		for _, e := range *entries {
			if e.slice < r.first {
				continue
			}
			again := bits.OnesCount64(e.nodes & word)
			r.bySlice[e.slice] -= again
			r.count -= again
			if e.nodes &^= word; e.nodes != 0 {
				kept = append(kept, e)
			}
		}
		*entries = append(kept, lastSeen{slice, word})
	}
}

// entries returns the list of a word.
func (r *recentNodes) entries(word uint32) *[]lastSeen {
	if more := int(word/64) + 1 - len(r.pages); more > 0 {
		r.pages = append(r.pages, make([]*[64][]lastSeen, more)...)
	}
	if r.pages[word/64] == nil {
		r.pages[word/64] = new([64][]lastSeen)
	}
	return &r.pages[word/64][word%64]
}

// countInLast returns the number of nodes in the last n slices, and forgets the earlier ones.
func (r *recentNodes) countInLast(n int) int {
	for ; r.first < len(r.bySlice)-n; r.first++ {
		r.count -= r.bySlice[r.first]
	}
	return r.count
}
