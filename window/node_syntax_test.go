package window

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// A valid node name selects exactly that node. This always holds under LiteralNodes, and under
// AutoNodes if the node exists and its name has no wildcard.
func TestNodeSyntax_NameSelectsItself(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	alphabet := []rune(`a1[]\!^-*? 支`)
	names := []string{strings.Repeat("[", MaxNodeBytes), strings.Repeat(`\`, MaxNodeBytes)}
	for len(names) < 2000 {
		name := make([]rune, 1+r.IntN(5))
		for i := range name {
			name[i] = alphabet[r.IntN(len(alphabet))]
		}
		if CheckNode(string(name)) == nil {
			names = append(names, string(name))
		}
	}
	exists := func(id string) bool { return slices.Contains(names, id) }
	for _, name := range names {
		for _, syntax := range []NodeSyntax{AutoNodes, LiteralNodes} {
			if syntax == AutoNodes && strings.ContainsAny(name, "*?") {
				continue
			}
			if all, err := syntax.Check([]string{name}); all || err != nil {
				t.Fatalf("%v.Check(%q) = %v, %v, want false, nil", syntax, name, all, err)
			}
			m, err := CompileNodes(syntax.Patterns([]string{name}, exists))
			if err != nil {
				t.Fatalf("%v: compile %q: %v", syntax, name, err)
			}
			for _, other := range names {
				if got := m.Match(other); got != (other == name) {
					t.Fatalf("%v: %q matches %q = %v", syntax, name, other, got)
				}
			}
		}
	}
}

func TestNodeSyntax_Patterns(t *testing.T) {
	texts := []string{"plain", "known[1]", "other[1]", "known*"}
	exists := func(id string) bool { return strings.HasPrefix(id, "known") }
	for syntax, want := range map[NodeSyntax][]string{
		AutoNodes:    {"plain", `known\[1]`, "other[1]", "known*"},
		LiteralNodes: {"plain", `known\[1]`, `other\[1]`, `known\*`},
		PatternNodes: {"plain", "known[1]", "other[1]", "known*"},
	} {
		if got := syntax.Patterns(texts, exists); !slices.Equal(got, want) {
			t.Errorf("%v.Patterns(%q) = %q, want %q", syntax, texts, got, want)
		}
	}
}
