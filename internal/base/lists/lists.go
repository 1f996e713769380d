// Package lists converts slices element by element.
package lists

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
