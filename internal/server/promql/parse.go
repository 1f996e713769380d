package promql

import (
	"regexp/syntax"
	"strings"
	"time"

	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/strutil"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
)

// Limits on an expression. They are checked before parsing, because the parser takes time quadratic
// in the nesting depth, and compiles every regular expression.
const (
	maxExpressionBytes      = 2 << 20 // a Grafana variable may expand to thousands of hosts, in several selectors
	maxTokens               = 20_000
	maxDepth                = 128  // nesting depth of parentheses
	maxOperators            = 1000 // limits the depth of the syntax tree, to which each operator adds a level
	maxRegexpInstructions   = 1 << 20
	maxSlowCharacterClasses = 100 // one Unicode character class can take milliseconds to compile
)

var promParser = parser.NewParser(parser.Options{})

// checkExpressionSize rejects an expression that exceeds a limit. Syntax errors are left to the
// parser.
func checkExpressionSize(expression string) error {
	if len(expression) > maxExpressionBytes {
		return invalidQueryError("the expression has %d bytes, the limit is %d: for all values of a variable, use .*", len(expression), maxExpressionBytes)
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
			text, _ := strutil.Unquote(token.Val) // an invalid string is reported later by the parser
			if classes += countSlowCharacterClasses(text); classes > maxSlowCharacterClasses {
				return invalidQueryError("the regular expressions have more than %d Unicode classes", maxSlowCharacterClasses)
			}
			repeated += regexpRepetitionCost(text)
		case t.IsOperator():
			operators++
		}
		switch {
		case depth > maxDepth:
			return invalidQueryError("the expression is nested more than %d deep in parentheses", maxDepth)
		case operators > maxOperators:
			return invalidQueryError("the expression has more than %d operators", maxOperators)
		case repeated > maxRegexpInstructions:
			return invalidQueryError("the regular expressions repeat too much: use * or + instead of {n}")
		}
	}
	return invalidQueryError("the expression has more than %d tokens", maxTokens)
}

var (
	foldFlag     = lazy.Regexp(`\(\?[a-zA-Z]*i`)
	unicodeRange = lazy.Regexp(`-(\\x|[^\x00-\x7f])`)
)

// countSlowCharacterClasses counts the Unicode classes and wide case-insensitive ranges in a
// regular expression, which are slow to parse. The count may be too high.
func countSlowCharacterClasses(text string) int {
	n := strings.Count(text, `\p`) + strings.Count(text, `\P`)
	if strings.Contains(text, "(?") && foldFlag().MatchString(text) {
		n += len(unicodeRange().FindAllStringIndex(text, maxSlowCharacterClasses+1))
	}
	return n
}

// regexpRepetitionCost estimates the compiled size, in instructions, of a regular expression with a
// repetition such as x{100}. It returns 0 for any other string, whose compiled size is close to its
// length.
func regexpRepetitionCost(text string) int {
	if !strings.Contains(text, "{") {
		return 0
	}
	tree, err := syntax.Parse(text, syntax.Perl)
	if err != nil {
		return 0
	}
	return countRegexpInstructions(tree)
}

// countRegexpInstructions estimates the instructions that re compiles to. It cannot overflow,
// because package syntax limits nested repetitions to 1,000 copies.
func countRegexpInstructions(re *syntax.Regexp) int {
	size := 1
	if re.Op == syntax.OpLiteral {
		size = len(re.Rune)
	}
	for _, sub := range re.Sub {
		size += countRegexpInstructions(sub)
	}
	if re.Op == syntax.OpRepeat {
		copies := max(1, re.Min, re.Max)
		size = (size-1)*copies + copies - re.Min // an optional copy needs a branch
	}
	return size
}

// Format returns an expression as Prometheus formats it.
func Format(expression string) (string, error) {
	if err := checkExpressionSize(expression); err != nil {
		return "", err
	}
	e, err := promParser.ParseExpr(expression)
	if err != nil {
		return "", invalidQueryError("%v", err)
	}
	return e.Pretty(0), nil
}

// LatestRead returns the latest time, in Unix milliseconds, at which an expression reads a series. It is 0 without
// selectors, and the last instant for an expression that only an upstream may understand.
func LatestRead(expression string, at Instants) int64 {
	if checkExpressionSize(expression) != nil {
		return at.To
	}

	start, end, step := time.UnixMilli(at.From), time.UnixMilli(at.To), time.Duration(at.Step)*time.Millisecond
	root, err := promParser.ParseExpr(expression)
	if err == nil {
		root, err = prom.PreprocessExpr(root, start, end, step)
	}
	if err != nil {
		return at.To
	}

	_, latest := prom.FindMinMaxTime(&parser.EvalStmt{Expr: root, Start: start, End: end, Interval: step})
	return latest
}

// dropDurationExprs makes a preprocessed expression print its resolved durations. Parts of it are printed and
// evaluated for other steps than the query's, for which range() and step() would have other values.
func dropDurationExprs(root parser.Expr) {
	parser.Inspect(root, func(node parser.Node, _ []parser.Node) error {
		switch n := node.(type) {
		case *parser.VectorSelector:
			n.OriginalOffsetExpr = nil
		case *parser.MatrixSelector:
			n.RangeExpr = nil
		case *parser.SubqueryExpr:
			n.OriginalOffsetExpr = nil
			n.RangeExpr = nil
			n.StepExpr = nil
		}
		return nil
	})
}

// unwrapParens strips the parentheses and step-invariant wrappers around e, which do not change its
// value.
func unwrapParens(e parser.Expr) parser.Expr {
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

// abbreviateExpr returns the text of an expression, truncated for use in a message.
func abbreviateExpr(e parser.Expr) string {
	const limit = 200
	text := []rune(e.String())
	if len(text) > limit {
		return string(text[:limit]) + ".."
	}
	return string(text)
}
