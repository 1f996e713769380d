package share

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

func TestPrefixes_EndAtSeparatorsAndNumbers(t *testing.T) {
	for name, want := range map[string]string{
		"":               "",
		"latency":        "",
		"s3_get_seconds": "s s3_ s3_get_",
		"job:req123":     "job: job:req",
		"ads_17_":        "ads_",
		"a_b_c_d_e_f":    "a_ a_b_ a_b_c_ a_b_c_d_",
	} {
		var got []string
		for _, prefix := range Prefixes(name) {
			got = append(got, prefix)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("Prefixes(%q) = %q, want %s", name, got, want)
		}
	}
}

func TestTree_MatchesARecount(t *testing.T) {
	type item struct {
		kind Kind
		name string
		id   ID
	}
	names := []string{"a", "a_b", "a_b_c", "a_b_d", "a_e", "f_g"}
	random := rand.New(rand.NewPCG(1, 2))

	var tree Tree
	var items []item
	for range 2000 {
		kind, name := Kind(random.IntN(2)), names[random.IntN(len(names))]
		if i := random.IntN(12); i < len(items) {
			tree.Remove(items[i].kind, items[i].id)
			items = slices.Delete(items, i, i+1)
		} else {
			items = append(items, item{kind, name, tree.Add(kind, name)})
		}

		var want Sizes
		for _, it := range items {
			if it.kind == kind && it.name == name {
				want.Name++
			}
			for depth, prefix := range Prefixes(name) {
				if it.kind == kind && strings.HasPrefix(it.name, prefix) {
					want.Prefixes[depth]++
				}
			}
		}
		if got := tree.Sizes(kind, name); got != want {
			t.Fatalf("Sizes(%d, %s) = %v, want %v", kind, name, got, want)
		}
	}

	for _, it := range items {
		tree.Remove(it.kind, it.id)
	}
	if len(tree.ids) > 0 || len(tree.groups) > 10 {
		t.Errorf("an empty tree has %d groups in %d places, want none in at most 10", len(tree.ids), len(tree.groups))
	}
}

func TestTree_LargestPrefersTheDominantPrefix(t *testing.T) {
	for names, want := range map[string]Largest{
		"":                                  {},
		"pay pay ads_a_x ads_a_y":           {Names: 3, Name: "pay", NameSize: 2},
		"pay pay ads_a_x ads_a_y ads_b":     {Prefix: "ads_", PrefixSize: 3, Names: 3, Name: "ads_a_x", NameSize: 1},
		"pay ads_b ads_a_x ads_a_y ads_a_y": {Prefix: "ads_a_", PrefixSize: 3, Names: 2, Name: "ads_a_y", NameSize: 2},
	} {
		var tree Tree
		for name := range strings.FieldsSeq(names) {
			tree.Add(Streams, name)
		}
		if got := tree.Largest(Streams); got != want {
			t.Errorf("Largest of %q = %+v, want %+v", names, got, want)
		}
	}
}
