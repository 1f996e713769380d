package webui

import (
	"slices"
	"strings"
)

// columnSpec defines a table column and its sort order.
type columnSpec[T any] struct {
	sortKey, title string // sortKey is the value of the URL parameter "sort"; title is the header text
	isNumeric      bool
	compare        func(a, b T) int // nil if the column cannot be sorted
}

// columnHeader is the header of a table column. Its link sorts by the column, or reverses the
// current order.
type columnHeader struct {
	pageLink
	Number bool
}

// sortTable sorts the rows of a table, and returns its column headers. The argument by is the
// sortKey of the column to sort by. A leading minus sign reverses the order.
func sortTable[T any](list []T, columns []columnSpec[T], by string, link func(by string) string) []columnHeader {
	by, reverse := strings.CutPrefix(by, "-")
	headers := make([]columnHeader, len(columns))
	for i, c := range columns {
		headers[i] = columnHeader{pageLink{Text: c.title}, c.isNumeric}
		if c.compare == nil {
			continue
		}
		headers[i].Link, headers[i].Chosen = link(c.sortKey), c.sortKey == by
		if !headers[i].Chosen {
			continue
		}
		if !reverse {
			headers[i].Link = link("-" + c.sortKey)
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
