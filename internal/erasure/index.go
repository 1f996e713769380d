package erasure

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

// Index lists items, such as metrics, under each of their texts. It spares a reader from matching every recorded delete
// against every item.
type Index[T any] struct {
	all    []T
	byText map[string][]T
}

// LabelValues returns the texts of a metric for an Index.
func LabelValues(m window.Metric) []string {
	return lists.Map(m.Labels(), func(l window.Label) string { return l.Value })
}

// Add adds an item with its texts.
func (x *Index[T]) Add(item T, texts ...string) {
	if x.byText == nil {
		x.byText = make(map[string][]T)
	}

	x.all = append(x.all, item)
	for _, text := range texts {
		x.byText[text] = append(x.byText[text], item)
	}
}

// Need lists texts, of which an item must have one. Its parts may be long, and are shared with other needs.
type Need [][]string

// Len returns the number of texts. A need without any is met by no item.
func (n Need) Len() (count int) {
	for _, texts := range n {
		count += len(texts)
	}
	return count
}

// Candidates returns the items that meet one of the needs: the need that the fewest meet. Without a need, it returns all.
// The result may repeat an item, and must not be modified.
func (x *Index[T]) Candidates(needs []Need) (items []T) {
	// A short need usually has few items, and then ends the count of the long ones early.
	var rarest Need
	fewest := len(x.all)
	for _, need := range slices.SortedFunc(slices.Values(needs), func(a, b Need) int { return cmp.Compare(a.Len(), b.Len()) }) {
		if count := x.countUpTo(need, fewest); count < fewest {
			rarest, fewest = need, count
		}
	}
	if fewest == len(x.all) {
		return x.all
	}

	for _, text := range slices.Concat(rarest...) {
		items = append(items, x.byText[text]...)
	}
	return items
}

func (x *Index[T]) countUpTo(need Need, limit int) (count int) {
	for _, texts := range need {
		for i := 0; i < len(texts) && count < limit; i++ {
			count += len(x.byText[texts[i]])
		}
	}
	return count
}
