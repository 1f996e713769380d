package match

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestFromSelector_MatchesTheSameValues(t *testing.T) {
	for _, op := range []string{"=", "!=", "=~", "!~"} {
		for _, value := range []string{`""`, `"a"`, `"a|"`, `"a.*"`, `"\"é\\\\"`, `"=~"`} {
			sel, err := window.ParseSelector("lat{route" + op + value + ",*}")
			if err != nil {
				t.Fatal(err)
			}
			for _, want := range sel.Conditions() {
				for _, v := range []string{"", "a", "ab", "ba", "a|", "a.*", `"é\`, `"é\\`, "=~"} {
					if got := FromSelector(want); got.Match(v) != want.Match(v) {
						t.Errorf("%s matches %q: %v, want %v", want, v, got.Match(v), want.Match(v))
					}
				}
			}
		}
	}
}
