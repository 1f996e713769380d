package storage

import (
	"slices"
	"sort"
)

// maxBucketsPerPage bounds the pages of a bucketList. With a larger value, an insertion moves more
// buckets; with a smaller one, a split moves more pages.
const maxBucketsPerPage = 128

// bucketList holds the head buckets of one metric in the order of their starts, so that no reader sorts them.
// It is divided into pages, because a load may insert years of buckets in any order. No page is empty.
type bucketList []bucketPage

type bucketPage []bucketEntry

// bucketEntry has the start beside the pointer, so that a search reads no buckets.
type bucketEntry struct {
	start  int64
	bucket *headBucket
}

// ensure returns the bucket with a start, and the list that contains it. Like append, it may change l.
func (l bucketList) ensure(start int64) (*headBucket, bucketList) {
	if len(l) == 0 {
		b := new(headBucket)
		return b, bucketList{{{start, b}}}
	}

	// Most deltas belong to the last page.
	p := len(l) - 1
	if start < l[p][0].start {
		p = sort.Search(p, func(i int) bool { return start < l[i+1][0].start })
	}
	page := l[p]
	at := sort.Search(len(page), func(i int) bool { return page[i].start >= start })
	if at < len(page) && page[at].start == start {
		return page[at].bucket, l
	}

	if len(page) == maxBucketsPerPage {
		const half = maxBucketsPerPage / 2
		l[p] = slices.Clone(page[:half])
		return slices.Insert(l, p+1, slices.Clone(page[half:])).ensure(start)
	}

	b := new(headBucket)
	l[p] = slices.Insert(page, at, bucketEntry{start, b})
	return b, l
}

// all yields the buckets with their starts, oldest first.
func (l bucketList) all(yield func(int64, *headBucket) bool) {
	for _, page := range l {
		for _, e := range page {
			if !yield(e.start, e.bucket) {
				return
			}
		}
	}
}

func (l bucketList) count() (n int) {
	for _, page := range l {
		n += len(page)
	}
	return n
}

// mergeBucketViews makes one ascending list of views[:split] and views[split:], which are both ascending.
// Views with the same start keep their order.
func mergeBucketViews(views []bucketView, split int) {
	if split == 0 || split == len(views) || views[split-1].start <= views[split].start {
		return
	}

	earlier, later := views[:split], slices.Clone(views[split:])
	for len(later) > 0 {
		i, j := len(earlier)-1, len(later)-1
		if i >= 0 && earlier[i].start > later[j].start {
			views[i+j+1] = earlier[i]
			earlier = earlier[:i]
		} else {
			views[i+j+1] = later[j]
			later = later[:j]
		}
	}
}
