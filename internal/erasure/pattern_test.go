package erasure

import (
	"encoding/hex"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/window"
)

// showStandIns writes each stand-in as #.
func showStandIns(text string) string {
	return strings.Map(func(r rune) rune {
		if r >= firstStandIn {
			return '#'
		}
		return r
	}, text)
}

func TestHideInRegexp_TakesOutLiteralRuns(t *testing.T) {
	f := func(pattern, want string) {
		t.Helper()
		h := hider{original: pattern}
		if got := showStandIns(h.hideInRegexp(pattern)); got != want {
			t.Errorf("%s is hidden as %s, want %s", pattern, got, want)
		}
	}
	f(`canary-.*`, `#.*`)
	f(`ann@x.org|10\.0\.0\.1|bob`, `#|#|#`)
	f(`(?i)(?P<name>zoë)s?-users?\d{1,3}`, `(?i)(?P<name>#)s?#s?\d{1,3}`)
	f(`\Qa+b@x.org\E|\Qabcd\E*`, `\Q#\E|\Q#d\E*`)
	f(`\QCORP\alice\E?|\Qdir\\E*`, `\Q#\#e\E?|\Q#\\E*`)
	f(`[abc[:alpha:]]\p{Greek}\x41\101ab|.*@-.*`, `[abc[:alpha:]]\p{Greek}\x41\101ab|.*@-.*`)
}

func TestHideInNodes_TakesOutTheRunsOfWildcardPatterns(t *testing.T) {
	hidden, _ := HideInNodes([]string{`ann-[0-9a\]]\z\*b*`, "web-1", "a?"})
	if got, want := showStandIns(strings.Join(hidden, " ")), `#[0-9a\]]#* web-1 a?`; got != want {
		t.Errorf("HideInNodes = %s, want %s", got, want)
	}
}

func textOf(pieces ...string) *rapid.Generator[string] {
	return rapid.Map(rapid.SliceOfN(rapid.SampledFrom(pieces), 1, 6), func(l []string) string { return strings.Join(l, "") })
}

var someValue = textOf("abc", "ABC", "ab", "c", "a", "-", ".", "*", `\`, `"`, "12", "ſſ", "SS", "ǅ")

func TestHideInSelector_KeepsTheSelectionAfterReveal(t *testing.T) {
	somePattern := textOf("abc", "aBc", "ab", "c", "12", "ss", "ǅ", "-", `"`, ".", `\.`, `\\`, ".*", ".*", "|", "*", "?", "{0,2}", "{", "(abc|c)", "(?i)",
		"[abc]", "[^]abc]", `\d`, `\x61`, `\141`, `\pL`, `\Q`, `\E`, `\b`, "\u3400")
	rapid.Check(t, func(t *rapid.T) {
		operator := rapid.SampledFrom([]window.Operator{window.OpMatch, window.OpNotMatch}).Draw(t, "operator")
		original, err := window.NewSelector("m", window.NewCondition("a", operator, somePattern.Draw(t, "pattern")))
		if err != nil {
			return
		}
		hidden, words := HideInSelector(original.String())

		for _, value := range rapid.SliceOfN(someValue, 20, 20).Draw(t, "values") {
			m := window.Metric("m{" + window.NewCondition("a", window.OpEqual, value).String() + "}")
			texts := make(Dictionary)
			texts.AddMetric(m)
			text, rest := words.RevealInSelector(hidden, words.Find(texts))
			revealed, err := match.ParseStored(text)
			if err != nil || revealed.Match(m) != original.Match(m) || len(rest) == 0 && text != original.String() {
				t.Fatalf("%s is revealed as %s (%v), which differs for %s", original, text, err, m)
			}

			concealed, _ := match.ParseStored(hidden)
			needed, isLimited := words.NeedOf(concealed.Conditions()[0], words.Find(texts))
			if original.Match(m) && isLimited && !slices.Contains(slices.Concat(needed...), value) {
				t.Fatalf("%s matches %s, but needs one of %q", original, m, needed)
			}
		}
	})
}

func TestWords_NeedOf(t *testing.T) {
	texts := make(Dictionary)
	texts.Add("ann@shop", "Ann-1", "bob@shop", "x-bob", "eve@shop")

	for condition, want := range map[string]string{
		`="ann"`: "ann", `=~"ann@.*"`: "ann@shop", `=~"(?i).*ann.*"`: "Ann-1 ann@shop", `=~"eve|bob|joe"`: "bob@shop eve@shop x-bob",
		`=~"(ann-.*|.*-bob)+"`: "Ann-1 x-bob", `=~"eve.*shop"`: "eve@shop", `=~".*shop.*eve"`: "eve@shop", `=~"joe.*shop"`: "",
		`=~"ann|b.*"`: "any", `=~"(ann)?.*"`: "any", `=~"ann|b"`: "any", `!~"ann"`: "any", `!="ann"`: "any", `=""`: "any",
	} {
		hidden, words := HideInSelector("m{user" + condition + "}")
		sel, err := match.ParseStored(hidden)
		if err != nil {
			t.Fatal(err)
		}

		got := "any"
		if needed, isLimited := words.NeedOf(sel.Open().Conditions()[0], words.Find(texts)); isLimited {
			got = strings.Join(slices.Sorted(slices.Values(slices.Concat(needed...))), " ")
		}
		if got != want {
			t.Errorf("NeedOf(%s) = %q, want %q", condition, got, want)
		}
	}
}

// A scheduled job repeats a delete thousands of times, and a word may occur in every value.
func TestWords_NeedOfCopiesNoTexts(t *testing.T) {
	texts := make(Dictionary)
	texts.Add("/api/a", "/api/b", "/rpc/c")
	hidden, words := HideInSelector(`m{route=~"/api/.*|/rpc/.*"}`)
	sel, err := match.ParseStored(hidden)
	if err != nil {
		t.Fatal(err)
	}

	found := words.Find(texts)
	first, _ := words.NeedOf(sel.Conditions()[0], found)
	second, _ := words.NeedOf(sel.Conditions()[0], found)
	if first.Len() != 3 || &first[0][0] != &second[0][0] {
		t.Errorf("NeedOf = %q and %q, want three shared texts", first, second)
	}
}

func TestHideInNodes_KeepsTheSelectionAfterReveal(t *testing.T) {
	somePattern := textOf("abc", "ABC", "ab", "c", "12", "-", "*", "*", "?", `\*`, `\\`, `\a`, "[abc]", `[!\]abc]`)
	rapid.Check(t, func(t *rapid.T) {
		patterns := rapid.SliceOfN(somePattern, 1, 3).Draw(t, "patterns")
		original, err := window.CompileNodes(patterns)
		if err != nil {
			t.Fatal(err)
		}
		hidden, words := HideInNodes(patterns)

		for _, id := range rapid.SliceOfN(someValue, 20, 20).Draw(t, "nodes") {
			texts := make(Dictionary)
			texts.Add(id)
			list, rest := words.RevealInNodes(hidden, words.Find(texts))
			revealed, err := window.CompileNodes(list)
			if err != nil || revealed.Match(id) != original.Match(id) || len(rest) == 0 && !slices.Equal(list, patterns) {
				t.Fatalf("%q is revealed as %q (%v), which differs for %s", patterns, list, err, id)
			}
		}
	})
}

func TestHideInSelector_StaysWithinTheLimitOfAPattern(t *testing.T) {
	pattern := strings.Repeat("ann|", window.MaxPatternBytes/4-1) + "jo|a"
	hidden, words := HideInSelector(`m{user=~"` + pattern + `"}`)
	if want := `m{user=~"` + strings.ReplaceAll(pattern, "ann", "#") + `"}`; showStandIns(hidden) != want || len(words) == 0 {
		t.Errorf("HideInSelector = %s, want %s", showStandIns(hidden), want)
	}
}

// State files hold words, so their bytes must never change. The hash is that of ABC.
func TestWords_ArePinned(t *testing.T) {
	_, words := HideInNodes([]string{"aB-c*"})
	b := words.Append(nil)
	if got, want := hex.EncodeToString(b), "01"+"8068"+"0431302d31"+"b5d4045c3f466fa9"; got != want {
		t.Errorf("Append = %s, want %s", got, want)
	}
}

func FuzzReadWords(f *testing.F) {
	_, words := HideInSelector(`m{a=~"Abc\\.d.*|xyz"}`)
	f.Add(words.Append(nil), "abc.d")
	f.Fuzz(func(t *testing.T, data []byte, text string) {
		r := binread.Reader{Rest: data}
		words := ReadWords(&r)
		if r.Err != nil {
			return
		}
		if again := ReadWords(&binread.Reader{Rest: words.Append(nil)}); !slices.Equal(again, words) {
			t.Errorf("%v is read back as %v", words, again)
		}
		words.RevealInNodes([]string{"\u3400*"}, words.Find(Dictionary{0: text}))
	})
}
