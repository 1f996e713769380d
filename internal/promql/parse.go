package promql

import (
	"regexp"
	"regexp/syntax"
	"strings"

	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/strutil"
)

// Limits of an expression. They are checked before it is parsed, because the parser takes
// quadratic time in the depth and compiles every regular expression.
const (
	maxExpressionBytes = 2 << 20 // a variable may list thousands of hosts, in several selectors
	maxTokens          = 20_000
	maxDepth           = 128  // of parentheses
	maxOperators       = 1000 // each adds a level to the tree
	maxRepeated        = 1 << 20
	maxLargeClasses    = 100 // each takes up to milliseconds to compile
)

var language = parser.NewParser(parser.Options{})

// checkSize rejects an expression that exceeds a limit. Syntax errors are left to the parser.
func checkSize(expression string) error {
	if len(expression) > maxExpressionBytes {
		return invalid("the expression has %d bytes, the limit is %d: for all values of a variable, use .*", len(expression), maxExpressionBytes)
	}
	var depth, operators, repeated, classes int
	lexer := parser.Lex(expression)
	for range maxTokens {
		var token parser.Item
		lexer.NextItem(&token)
		switch t := token.Typ; {
		case t == parser.EOF || t == parser.ERROR:
			return nil
		case t == parser.LEFT_PAREN:
			depth++
		case t == parser.RIGHT_PAREN:
			depth--
		case t == parser.STRING:
			text, _ := strutil.Unquote(token.Val) // the parser reports an error
			if classes += largeClasses(text); classes > maxLargeClasses {
				return invalid("the regular expressions have more than %d Unicode classes", maxLargeClasses)
			}
			repeated += repeatedSize(text)
		case t.IsOperator():
			operators++
		}
		switch {
		case depth > maxDepth:
			return invalid("the expression is nested more than %d deep", maxDepth)
		case operators > maxOperators:
			return invalid("the expression has more than %d operators", maxOperators)
		case repeated > maxRepeated:
			return invalid("the regular expressions repeat too much: use * or + instead of {n}")
		}
	}
	return invalid("the expression has more than %d tokens", maxTokens)
}

var (
	foldFlag     = regexp.MustCompile(`\(\?[a-zA-Z]*i`)
	unicodeRange = regexp.MustCompile(`-(\\x|[^\x00-\x7f])`)
)

// largeClasses returns at least the number of character classes in a regular expression that
// are slow to parse: those of Unicode, and wide ranges that ignore case.
func largeClasses(text string) int {
	n := strings.Count(text, `\p`) + strings.Count(text, `\P`)
	if strings.Contains(text, "(?") && foldFlag.MatchString(text) {
		n += len(unicodeRange.FindAllStringIndex(text, maxLargeClasses+1))
	}
	return n
}

// repeatedSize returns the approximate number of instructions that a string compiles to, if it
// is a regular expression with counted repetition. Others compile to about their length.
func repeatedSize(text string) int {
	if !strings.Contains(text, "{") {
		return 0
	}
	tree, err := syntax.Parse(text, syntax.Perl)
	if err != nil {
		return 0
	}
	return programSize(tree)
}

// programSize cannot overflow: package syntax limits nested repetitions to 1,000 copies.
func programSize(re *syntax.Regexp) int {
	size := 1
	if re.Op == syntax.OpLiteral {
		size = len(re.Rune)
	}
	for _, sub := range re.Sub {
		size += programSize(sub)
	}
	if re.Op == syntax.OpRepeat {
		size *= max(1, re.Min, re.Max)
	}
	return size
}

// Format returns an expression as Prometheus formats it.
func Format(expression string) (string, error) {
	if err := checkSize(expression); err != nil {
		return "", err
	}
	e, err := language.ParseExpr(expression)
	if err != nil {
		return "", invalid("%v", err)
	}
	return e.Pretty(0), nil
}

// unwrap returns e without the nodes that do not change its value.
func unwrap(e parser.Expr) parser.Expr {
	for {
		switch n := e.(type) {
		case *parser.ParenExpr:
			e = n.Expr
		case *parser.StepInvariantExpr:
			e = n.Expr
		default:
			return e
		}
	}
}

// brief returns the text of an expression for a message.
func brief(e parser.Expr) string {
	const limit = 200
	text := []rune(e.String())
	if len(text) > limit {
		return string(text[:limit]) + ".."
	}
	return string(text)
}
