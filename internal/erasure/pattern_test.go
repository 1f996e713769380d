package erasure

import (
	"fmt"
	"testing"
)

func TestMask_HidesLettersAndDigits(t *testing.T) {
	f := func(mask func(string) string, pattern, want string) {
		t.Helper()
		if got := mask(pattern); got != want || mask(got) != got {
			t.Errorf("the mask of %s is %s, and then %s, want %s", pattern, got, mask(got), want)
		}
	}
	f(MaskRegexp, `.*ann@x\.org/[0-9]+`, `(?s:.*...@.\..../[0-9]+)`)
	f(MaskRegexp, `(?i)zoë+|-`, `(?s:..(?:.)+|-)`)
	f(MaskRegexp, `.*@\d+`, `.*@\d+`)
	f(MaskGlob, `ann-[0-9a\]]\z\**`, `???-[0-9a\]]?\**`)
}

func TestSpelledFragments_SplitsAtGroupsAndAlternatives(t *testing.T) {
	const pattern, want = `(?:ann|b\|b)+-x[(|]|(?P<n>\d+)(?i)@.*|cy`, `[(?s)ann (?s)b\|b (?s)-x[(|] (?s)cy]`
	if got := fmt.Sprint(SpelledFragments(pattern)); got != want {
		t.Errorf("SpelledFragments(%s) = %s, want %s", pattern, got, want)
	}
}
