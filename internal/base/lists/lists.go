// Package lists has the operations on slices that the standard library lacks.
package lists

import "slices"

// Map returns the result of convert for each element of a list. It returns nil only for nil.
func Map[A, B any](list []A, convert func(A) B) []B {
	if list == nil {
		return nil
	}
	converted := make([]B, len(list))
	for i, a := range list {
		converted[i] = convert(a)
	}
	return converted
}

// AppendMissing appends the texts that a short list does not have yet.
func AppendMissing(list []string, more ...string) []string {
	for _, s := range more {
		if !slices.Contains(list, s) {
			list = append(list, s)
		}
	}
	return list
}

// SortedSet sorts a list and removes its duplicates, in place.
func SortedSet(list []string) []string {
	slices.Sort(list)
	return slices.Compact(list)
}

// AppendDoubling appends v to list, and doubles the capacity when the list is full. The built-in append
// grows a long slice by a quarter at a time, which allocates five times its final size.
func AppendDoubling[T any](list []T, v T) []T {
	if len(list) == cap(list) {
		list = slices.Grow(list, len(list)+1)
	}
	return append(list, v)
}
