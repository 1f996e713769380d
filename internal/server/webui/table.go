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
	by, reverse := strings.CutPrefix(by, "-")
	headers := make([]column, len(columns))
	for i, c := range columns {
		headers[i] = column{pageLink{Text: c.text}, c.number}
		if c.compare == nil {
			continue
		}
		headers[i].Link, headers[i].Chosen = link(c.name), c.name == by
		if !headers[i].Chosen {
			continue
		}
		if !reverse {
			headers[i].Link = link("-" + c.name)
		}
		headers[i].Text += map[bool]string{false: "\u00a0↓", true: "\u00a0↑"}[reverse]
		slices.SortStableFunc(list, func(a, b T) int {
			if reverse {
				a, b = b, a
			}
			return c.compare(a, b)
		})
	}
	return headers
}
