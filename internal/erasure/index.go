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

// Candidates returns the items that have a text from one list of needs. It chooses the list that has the fewest, and
// returns all items if there is no list. The result may repeat an item, and must not be modified.
func (x *Index[T]) Candidates(needs [][]string) []T {
	// A short list usually has few items, and then ends the work on the long ones early.
	needs = slices.SortedFunc(slices.Values(needs), func(a, b []string) int { return cmp.Compare(len(a), len(b)) })

	fewest := x.all
	for _, texts := range needs {
		var parts [][]T
		count := 0
		for i := 0; i < len(texts) && count < len(fewest); i++ {
			parts = append(parts, x.byText[texts[i]])
			count += len(parts[i])
		}

		switch {
		case count >= len(fewest):
		case len(parts) == 1:
			fewest = parts[0]
		default:
			fewest = slices.Concat(parts...)
		}
	}
	return fewest
}
