package webui

import (
	"slices"
	"strings"
)

// sortable defines a table column.
type sortable[T any] struct {
	name, text string // name is the value of the parameter "sort"
	number     bool
	compare    func(a, b T) int // nil if the column cannot be sorted
}

// column is a column header. Its link sorts by the column, or reverses the current
// order.
type column struct {
	pageLink
	Number bool
}

// sortTable sorts list by the named column, in reverse if by starts with a minus,
// and returns the headers.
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
