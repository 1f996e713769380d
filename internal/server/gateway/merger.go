package gateway

import "slices"

// merger yields the elements of sorted sources in order. A source returns nil after its last element.
type merger[T any] struct {
	compare func(a, b *T) int
	cursors []cursor[T] // descending by their current element
}

type cursor[T any] struct {
	current *T
	next    func() (*T, error)
}

func newMerger[T any](compare func(a, b *T) int, sources ...func() (*T, error)) (*merger[T], error) {
	m := &merger[T]{compare: compare}
	for _, next := range sources {
		if err := m.advance(next); err != nil {
			return nil, err
		}
	}
	return m, nil
}

// advance reads the next element of a source that has no cursor.
func (m *merger[T]) advance(next func() (*T, error)) error {
	element, err := next()
	if element == nil {
		return err
	}

	at, _ := slices.BinarySearchFunc(m.cursors, element, func(c cursor[T], e *T) int {
		return m.compare(e, c.current)
	})
	m.cursors = slices.Insert(m.cursors, at, cursor[T]{element, next})
	return err
}

// peek returns the least element, or nil at the end.
func (m *merger[T]) peek() *T {
	if len(m.cursors) == 0 {
		return nil
	}
	return m.cursors[len(m.cursors)-1].current
}

// popWhile removes the least elements as long as they meet a condition, and passes each to visit.
func (m *merger[T]) popWhile(meets func(*T) bool, visit func(*T) error) error {
	for m.peek() != nil && meets(m.peek()) {
		last := len(m.cursors) - 1
		least := m.cursors[last]
		m.cursors = m.cursors[:last]

		if err := visit(least.current); err != nil {
			return err
		}
		if err := m.advance(least.next); err != nil {
			return err
		}
	}
	return nil
}
