package window

import (
	"testing"
	"unicode"

	"golang.org/x/text/unicode/rangetable"
)

func TestIsPrintable_FollowsUnicode15(t *testing.T) {
	assigned := rangetable.Assigned("15.0.0")
	for r := rune(-1); r <= unicode.MaxRune+1; r++ {
		if got, want := IsPrintable(r), unicode.IsPrint(r) && unicode.Is(assigned, r); got != want {
			t.Fatalf("IsPrintable(%U) = %v, want %v", r, got, want)
		}
	}
}
