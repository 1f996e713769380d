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

	f := func(want []int, needs ...[]string) {
		t.Helper()
		if got := x.Candidates(needs); !slices.Equal(got, want) {
			t.Errorf("Candidates(%q) = %v, want %v", needs, got, want)
		}
	}
	f([]int{1, 2, 3, 4})
	f([]int{1, 2, 3}, []string{"prod"})
	f([]int{1, 2}, []string{"prod"}, []string{"ann", "joe", "bob"})
	f([]int{4}, []string{"ann", "bob"}, []string{"test"})
	f([]int{1, 2, 3, 4}, []string{"prod", "ann", "test"})
	f(nil, []string{"prod"}, []string{"joe"})
	f(nil, nil)
}
