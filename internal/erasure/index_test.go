package erasure

import (
	"slices"
	"testing"
)

func TestIndex_ChoosesTheNeedWithTheFewestItems(t *testing.T) {
	var x Index[int]
	x.Add(1, "prod", "ann")
	x.Add(2, "prod", "bob")
	x.Add(3, "prod", "eve")
	x.Add(4, "test")

	f := func(want []int, needs ...Need) {
		t.Helper()
		if got := x.Candidates(needs); !slices.Equal(got, want) {
			t.Errorf("Candidates(%q) = %v, want %v", needs, got, want)
		}
	}
	f([]int{1, 2, 3, 4})
	f([]int{1, 2, 3}, Need{{"prod"}})
	f([]int{1, 2}, Need{{"prod"}}, Need{{"ann", "joe"}, {"bob"}})
	f([]int{4}, Need{{"ann", "bob"}}, Need{{"test"}})
	f([]int{1, 2, 3, 4}, Need{{"prod", "ann", "test"}})
	f(nil, Need{{"prod"}}, Need{{"joe"}})
	f(nil, nil)
}
