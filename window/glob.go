package window

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"
)

// Limits of node patterns. Higher limits would make a query spend more time on each node.
const (
	MaxGlobs     = 100
	MaxGlobBytes = 2 * MaxNodeBytes // long enough for a node ID in which every byte is escaped
)

// NodeMatcher selects the nodes that match any of its patterns and are not excluded. The zero value
// matches every node.
type NodeMatcher struct {
	hasIncludeFilter bool // false if all nodes are included, because there is no pattern or one pattern is *
	literalIDs       map[string]struct{}
	globs            []glob
	excluded         *NodeMatcher // excluded nodes; nil excludes none
}

// CompileNodes compiles glob patterns that match a whole node ID: * matches any sequence of
// characters, ? one character, [a-z] and [!a-z] a class, and \ escapes the next character. The
// matcher selects the union of the patterns, or every node if there are no patterns.
func CompileNodes(patterns []string) (NodeMatcher, error) {
	return compileNodePatterns("nodes", patterns)
}

// compileNodePatterns implements CompileNodes. Its errors name the given field.
func compileNodePatterns(field string, patterns []string) (NodeMatcher, error) {
	var m NodeMatcher
	if len(patterns) > MaxGlobs {
		return m, limitExceededError(field, ReasonTooMany, len(patterns), MaxGlobs, "patterns")
	}
	all := len(patterns) == 0
	for i, p := range patterns {
		g, err := compileGlob(p)
		if err != nil {
			return NodeMatcher{}, InField(err, fmt.Sprintf("%s[%d]", field, i))
		}
		if text, ok := g.literalID(); ok {
			if m.literalIDs == nil {
				m.literalIDs = make(map[string]struct{}, len(patterns))
			}
			m.literalIDs[text] = struct{}{}
			continue
		}
		all = all || g.matchesAll()
		m.globs = append(m.globs, g)
	}
	if all {
		return NodeMatcher{}, nil
	}
	m.hasIncludeFilter = true
	return m, nil
}

// All reports whether every node matches.
func (m NodeMatcher) All() bool { return !m.hasIncludeFilter && m.excluded == nil }

// Match reports whether the node is selected.
func (m NodeMatcher) Match(id string) bool {
	if m.excluded != nil && m.excluded.Match(id) {
		return false
	}
	if !m.hasIncludeFilter {
		return true
	}
	if _, ok := m.literalIDs[id]; ok {
		return true
	}
	for _, g := range m.globs {
		if g.match(id) {
			return true
		}
	}
	return false
}

// Exact returns the selected node IDs in sorted order if all patterns are literal, so that callers
// can look them up instead of scanning. Otherwise it returns false.
func (m NodeMatcher) Exact() ([]string, bool) {
	if !m.hasIncludeFilter || len(m.globs) > 0 {
		return nil, false
	}
	ids := slices.Sorted(maps.Keys(m.literalIDs))
	return slices.DeleteFunc(ids, func(id string) bool { return !m.Match(id) }), true
}

// glob is a compiled node pattern: a sequence of elements that must match in order.
type glob []globStep

type globStep struct {
	kind    globStepKind
	char    rune
	negated bool        // for stepClass: match the characters outside ranges
	ranges  []runeRange // for stepClass: the characters of the class
}

type runeRange struct{ first, last rune }

type globStepKind uint8

const (
	stepRune  globStepKind = iota // matches the character in globStep.char
	stepAny                       // matches any one character
	stepStar                      // matches any sequence of characters
	stepClass                     // matches one character in globStep.ranges
)

// compileGlob parses one node pattern.
func compileGlob(p string) (glob, error) {
	switch {
	case p == "":
		return nil, inputErrorf("nodes", ReasonEmpty, "an empty pattern matches no node")
	case len(p) > MaxGlobBytes:
		return nil, limitExceededError("nodes", ReasonTooLong, len(p), MaxGlobBytes, "bytes")
	case !utf8.ValidString(p):
		return nil, inputErrorf("nodes", ReasonBadGlob, "the pattern is not UTF-8")
	}
	var g glob
	for rs := []rune(p); len(rs) > 0; {
		s, n, err := compileGlobStep(rs)
		if err != nil {
			return nil, err
		}
		rs = rs[n:]
		if s.kind == stepStar && len(g) > 0 && g[len(g)-1].kind == stepStar {
			continue // consecutive stars are equivalent to one
		}
		g = append(g, s)
	}
	return g, nil
}

// compileGlobStep parses the first character, wildcard or class of the pattern rs, and returns it
// with its length in runes.
func compileGlobStep(rs []rune) (globStep, int, error) {
	switch rs[0] {
	case '*':
		return globStep{kind: stepStar}, 1, nil
	case '?':
		return globStep{kind: stepAny}, 1, nil
	case '[':
		return compileCharClass(rs)
	case '\\':
		if len(rs) == 1 {
			return globStep{}, 0, inputErrorf("nodes", ReasonBadGlob, `the pattern ends in a single \`)
		}
		return globStep{char: rs[1]}, 2, nil
	}
	return globStep{char: rs[0]}, 1, nil
}

// compileCharClass parses a character class such as [a-z] or [!a-z]. ^ is accepted in place of !.
func compileCharClass(rs []rune) (globStep, int, error) {
	s := globStep{kind: stepClass}
	i := 1
	if i < len(rs) && (rs[i] == '!' || rs[i] == '^') {
		s.negated = true
		i++
	}
	bound := func() (rune, bool) {
		if i < len(rs) && rs[i] == '\\' {
			i++
		}
		if i >= len(rs) {
			return 0, false
		}
		i++
		return rs[i-1], true
	}
	for i < len(rs) && rs[i] != ']' {
		first, ok := bound()
		if !ok {
			break
		}
		last := first
		if i+1 < len(rs) && rs[i] == '-' && rs[i+1] != ']' {
			i++
			if last, ok = bound(); !ok {
				break
			}
		}
		if last < first {
			return globStep{}, 0, inputErrorf("nodes", ReasonBadGlob, "the range %c-%c runs backwards", first, last)
		}
		s.ranges = append(s.ranges, runeRange{first, last})
	}
	if i >= len(rs) {
		return globStep{}, 0, inputErrorf("nodes", ReasonBadGlob, "the pattern has a [ without ]")
	}
	if len(s.ranges) == 0 {
		return globStep{}, 0, inputErrorf("nodes", ReasonBadGlob, "the character class [] is empty")
	}
	return s, i + 1, nil
}

// match reports whether id matches the pattern. On a mismatch it backtracks only to the last star,
// which then consumes one more character. So it takes at most len(g) * len(id) steps.
func (g glob) match(id string) bool {
	at, pos := 0, 0
	star, from := -1, 0
	for pos < len(id) {
		if at < len(g) && g[at].kind == stepStar {
			star, from = at, pos
			at++
			continue
		}
		r, size := utf8.DecodeRuneInString(id[pos:])
		if at < len(g) && g[at].matchesRune(r) {
			at, pos = at+1, pos+size
			continue
		}
		if star < 0 {
			return false
		}
		_, size = utf8.DecodeRuneInString(id[from:])
		from += size
		at, pos = star+1, from
	}
	for at < len(g) && g[at].kind == stepStar {
		at++
	}
	return at == len(g)
}

func (s globStep) matchesRune(r rune) bool {
	switch s.kind {
	case stepAny:
		return true
	case stepRune:
		return s.char == r
	case stepClass:
		for _, c := range s.ranges {
			if c.first <= r && r <= c.last {
				return !s.negated
			}
		}
		return s.negated
	}
	return false
}

// literalID returns the only node ID that g matches, or false if g has a wildcard.
func (g glob) literalID() (string, bool) {
	var b strings.Builder
	for _, s := range g {
		if s.kind != stepRune {
			return "", false
		}
		b.WriteRune(s.char)
	}
	return b.String(), true
}

func (g glob) matchesAll() bool { return len(g) == 1 && g[0].kind == stepStar }
