package translate

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/window"
)

// variableRange replaces a range that is a variable of Grafana, such as $__rate_interval.
const variableRange = 5 * time.Minute

const quotedPattern = `"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|` + "`[^`]*`"

var (
	namePattern      = lazy.Regexp(`^[a-zA-Z_:][\w:.]*`)
	numberPattern    = lazy.Regexp(`^(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?`)
	variablePattern  = lazy.Regexp(`^\$(\w+|\{[\w:]+\})`)
	operatorPattern  = lazy.Regexp(`^([-+*/%^<>]=?|[=!]=)`)
	labelListPattern = lazy.Regexp(`^\(([\w.,\s"]*)\)`)
	callPattern      = lazy.Regexp(`^(\(|(?i:by|without)\s*\()`)
	rangePattern     = lazy.Regexp(`^\[\s*([\w${}.]+)\s*(:[^\]]*)?\]`)
	offsetPattern    = lazy.Regexp(`^(?i:offset)\s+(\w+)`)
	matcherPattern   = lazy.Regexp(`^([a-zA-Z_][\w.]*|"[\w.]+")\s*(=~|!~|!=|=)\s*(` + quotedPattern + `|[^,{}"'=]+)`)
	quotedName       = lazy.Regexp(`^"([\w:.]+)"`)
)

// outline lists the parts of an expression, without their nesting.
type outline struct {
	selectors []selector
	calls     []call
	groupings [][]string // the lists after "by"
	operators []string   // includes keywords that dmt has no equivalent for, such as "without"
}

type selector struct {
	name       string
	conditions []window.Condition
	length     time.Duration
	offset     time.Duration
}

// call is a function or an aggregation, with the numbers among its arguments.
type call struct {
	name    string
	numbers []float64
}

// scanner reads an outline from left to right.
type scanner struct {
	outline
	rest        string
	openCalls   []int // for each open parenthesis, its index in calls, or -1
	pendingCall int   // the call that the next parenthesis belongs to, or -1
}

// scan returns false if the text does not resemble an expression.
func scan(text string) (outline, bool) {
	s := scanner{rest: strings.TrimSpace(text), pendingCall: -1}
	for s.rest != "" {
		if !s.scanPart() {
			return outline{}, false
		}
	}
	return s.outline, len(s.openCalls) == 0
}

// skip consumes a prefix and the white space after it.
func (s *scanner) skip(prefix string) bool {
	rest, ok := strings.CutPrefix(s.rest, prefix)
	s.rest = strings.TrimSpace(rest)
	return ok
}

// match consumes a match of the pattern, and returns its submatches or nil.
func (s *scanner) match(pattern *regexp.Regexp) []string {
	m := pattern.FindStringSubmatch(s.rest)
	if m != nil {
		s.skip(m[0])
	}
	return m
}

func (s *scanner) scanPart() bool {
	if m := s.match(namePattern()); m != nil {
		return s.scanAfterName(m[0])
	}
	if m := s.match(operatorPattern()); m != nil {
		s.operators = append(s.operators, m[0])
		return true
	}
	if m := s.match(numberPattern()); m != nil {
		s.addArgument(m[0])
		return !namePattern().MatchString(s.rest) || len(s.selectors) > 0 // 9x is a misspelt name
	}

	switch {
	case strings.HasPrefix(s.rest, "{"):
		return s.scanSelector("")
	case s.skip("("):
		s.openCalls = append(s.openCalls, s.pendingCall)
		s.pendingCall = -1
	case len(s.openCalls) > 0 && s.skip(")"):
		s.openCalls = s.openCalls[:len(s.openCalls)-1]
	case len(s.openCalls) > 0 && s.skip(","):
	case s.match(variablePattern()) != nil, s.match(rangePattern()) != nil:
		s.operators = append(s.operators, "variable or subquery")
	default:
		return false
	}
	return true
}

// addArgument adds a number to the innermost open call.
func (s *scanner) addArgument(text string) {
	number, err := strconv.ParseFloat(text, 64)
	if err != nil || len(s.openCalls) == 0 {
		return
	}
	if i := s.openCalls[len(s.openCalls)-1]; i >= 0 {
		s.calls[i].numbers = append(s.calls[i].numbers, number)
	}
}

func (s *scanner) scanAfterName(name string) bool {
	switch keyword := strings.ToLower(name); {
	case keyword == "by":
		m := s.match(labelListPattern())
		if m == nil {
			return false
		}
		isSeparator := func(r rune) bool { return r <= ' ' || r == ',' || r == '"' }
		s.groupings = append(s.groupings, strings.FieldsFunc(replaceDots(m[1]), isSeparator))
	case slices.Contains([]string{"without", "on", "ignoring", "group_left", "group_right"}, keyword):
		s.match(labelListPattern())
		s.operators = append(s.operators, keyword)
	case slices.Contains([]string{"and", "or", "unless", "bool"}, keyword):
		s.operators = append(s.operators, keyword)
	case callPattern().MatchString(s.rest):
		s.pendingCall = len(s.calls)
		s.calls = append(s.calls, call{name: keyword})
	default:
		return s.scanSelector(name)
	}
	return true
}

// scanSelector reads the matchers, the range and the offset that follow a metric name.
func (s *scanner) scanSelector(name string) bool {
	sel := selector{name: name}
	if s.skip("{") && !s.scanMatchers(&sel) {
		return false
	}
	sel.name = replaceDots(sel.name)

	var err error
	if m := s.match(rangePattern()); m != nil {
		if strings.HasPrefix(m[1], "$") {
			sel.length = variableRange
		} else if sel.length, err = window.ParseDuration(m[1]); err != nil {
			return false
		}
	}
	if m := s.match(offsetPattern()); m != nil {
		if sel.offset, err = window.ParseDuration(m[1]); err != nil {
			return false
		}
	}

	s.selectors = append(s.selectors, sel)
	return true
}

// scanMatchers reads up to and including the closing brace.
func (s *scanner) scanMatchers(sel *selector) bool {
	for !s.skip("}") {
		if m := s.match(matcherPattern()); m != nil {
			op, _ := window.ParseOperator(m[2]) // the pattern matches only operators
			c := window.NewCondition(replaceDots(unquote(m[1])), op, unquote(m[3]))
			if c.Label() == "__name__" && c.Operator() == window.OpEqual {
				sel.name = c.Value()
			} else {
				sel.conditions = append(sel.conditions, c)
			}
		} else if m := s.match(quotedName()); m != nil {
			sel.name = m[1]
		} else if !s.skip("*") {
			return false
		}

		if !s.skip(",") && !strings.HasPrefix(s.rest, "}") {
			return false
		}
	}
	return true
}

// replaceDots spells a name of OpenTelemetry as it is stored.
func replaceDots(name string) string { return strings.ReplaceAll(name, ".", "_") }

// unquote returns the value of a string of PromQL. It keeps an invalid escape, such as the \. of a
// regular expression, and accepts a value without quotes.
func unquote(text string) string {
	quote := text[0]
	if len(text) < 2 || !strings.ContainsRune("\"'`", rune(quote)) || text[len(text)-1] != quote {
		return strings.TrimSpace(text)
	}

	rest := text[1 : len(text)-1]
	if quote == '`' {
		return rest
	}

	var b strings.Builder
	for rest != "" {
		r, _, tail, err := strconv.UnquoteChar(rest, quote)
		if err != nil {
			r, tail = rune(rest[0]), rest[1:]
		}
		b.WriteRune(r)
		rest = tail
	}
	return b.String()
}
