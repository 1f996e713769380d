package display

// FalseFirst compares two booleans for sorting, like cmp.Compare.
func FalseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}
