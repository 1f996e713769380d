// Package unicodetest has only a test. It is not in package window, because "go mod tidy" downloads the modules that
// the tests of an imported package need, and users of the client do not need golang.org/x/text.
package unicodetest

import (
	"testing"
	"unicode"

	"golang.org/x/text/unicode/rangetable"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestIsPrintable_FollowsUnicode15(t *testing.T) {
	assigned := rangetable.Assigned("15.0.0")
	for r := rune(-1); r <= unicode.MaxRune+1; r++ {
		if got, want := window.IsPrintable(r), unicode.IsPrint(r) && unicode.Is(assigned, r); got != want {
			t.Fatalf("IsPrintable(%U) = %v, want %v", r, got, want)
		}
	}
}
