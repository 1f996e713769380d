package webui

import (
	"slices"
	"strings"
)

// sortable is a column of a table, by which it can be sorted if it compares.
type sortable[T any] struct {
	name, text string // the name is that in an address
	number     bool
	compare    func(a, b T) int // of which one comes first
}

// column is the head of a column. Its link, if it has one, leads to the page sorted by it,
// or the other way round where it is by now.
type column struct {
	pageLink
	Number bool
}

// sortTable sorts a list by the column that an address names, backwards after a minus, and
// returns the heads.
func sortTable[T any](list []T, columns []sortable[T], by string, link func(by string) string) []column {
	by, back := strings.CutPrefix(by, "-")
	heads := make([]column, len(columns))
	for i, c := range columns {
		heads[i] = column{pageLink{Text: c.text}, c.number}
		if c.compare == nil {
			continue
		}
		heads[i].Link, heads[i].Chosen = link(c.name), c.name == by
		if !heads[i].Chosen {
			continue
		}
		if !back {
			heads[i].Link = link("-" + c.name)
		}
		heads[i].Text += map[bool]string{false: "\u00a0↓", true: "\u00a0↑"}[back]
		slices.SortStableFunc(list, func(a, b T) int {
			if back {
				a, b = b, a
			}
			return c.compare(a, b)
		})
	}
	return heads
}
