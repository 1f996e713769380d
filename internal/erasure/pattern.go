package erasure

import (
	"regexp"
	"regexp/syntax"
	"strings"
	"unicode"
)

func isText(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }

// MaskRegexp returns an expression that accepts any character in place of each literal letter and digit, and so matches
// at least the same values. It returns the pattern itself if that has none, or is invalid.
func MaskRegexp(pattern string) string {
	tree, err := syntax.Parse(pattern, syntax.Perl|syntax.DotNL)
	if err != nil || !maskLiterals(tree) {
		return pattern
	}
	return tree.String()
}

// maskLiterals reports whether it has changed the tree.
func maskLiterals(tree *syntax.Regexp) (isChanged bool) {
	for _, sub := range tree.Sub {
		isChanged = maskLiterals(sub) || isChanged
	}
	if tree.Op != syntax.OpLiteral {
		return isChanged
	}

	masked := syntax.Regexp{Op: syntax.OpConcat}
	for _, r := range tree.Rune {
		char := &syntax.Regexp{Op: syntax.OpLiteral, Rune: []rune{r}}
		if isText(r) {
			char = &syntax.Regexp{Op: syntax.OpAnyChar}
			isChanged = true
		}
		masked.Sub = append(masked.Sub, char)
	}
	*tree = masked
	return isChanged
}

// globElement matches a character class, an escaped character or any other character of a node pattern.
var globElement = regexp.MustCompile(`(?s)\[(\\.|[^\\\]])*\]|\\.|.`)

// MaskGlob is MaskRegexp for a valid node pattern.
func MaskGlob(pattern string) string {
	return globElement.ReplaceAllStringFunc(pattern, func(element string) string {
		if element[0] != '[' && strings.ContainsFunc(element, isText) {
			return "?"
		}
		return element
	})
}

// regexpFragment matches the opening of a group with flags or a name, or else the text up to the next (, ) or |.
var regexpFragment = regexp.MustCompile(`(?s)\(\?(?:P?<\w+>|[\w-]*:?)|((?:\\.|\[(?:\\.|[^\\\]])*\]|[^\\()|])+)`)

// SpelledFragments returns the parts of a regular expression, between its parentheses and alternatives, that have a
// literal letter or digit. Each matches anywhere in a value.
func SpelledFragments(pattern string) (fragments []*regexp.Regexp) {
	for _, found := range regexpFragment.FindAllStringSubmatch(pattern, -1) {
		text := strings.TrimLeft(found[1], "*+?") // these repeat the preceding group
		if re, err := regexp.Compile("(?s)" + text); err == nil && MaskRegexp(text) != text {
			fragments = append(fragments, re)
		}
	}
	return fragments
}
