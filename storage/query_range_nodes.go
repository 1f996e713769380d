package storage

import (
	"math/bits"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// recentNodes counts the distinct nodes of a sliding window, without a set for each slice.
// It files each node under the last slice that had it, 64 nodes at a time.
type recentNodes struct {
	words   [][]lastSeen // as in rows.NodeSet; the entries of a word share no node
	bySlice []int        // nodes that each slice was the last to have
	first   int          // oldest slice of the window
	count   int          // sum of bySlice from first on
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
	r.words = append(r.words, make([][]lastSeen, max(0, len(set.Words)-len(r.words)))...)
	for i, word := range set.Words {
		if word == 0 {
			continue
		}
		kept := r.words[i][:0]
		for _, e := range r.words[i] {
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
		r.words[i] = append(kept, lastSeen{slice, word})
	}
}

// inLast returns the number of nodes in the last n slices, and forgets the earlier ones.
func (r *recentNodes) inLast(n int) int {
	for ; r.first < len(r.bySlice)-n; r.first++ {
		r.count -= r.bySlice[r.first]
	}
	return r.count
}
