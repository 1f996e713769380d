package promql

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Remote is implemented by a Source whose calls take a round trip. Such a Source must be safe for
// concurrent use.
type Remote interface {
	// FindLag runs the function FindLag where the data is, because that makes many small reads.
	FindLag(context.Context, LagQuery) (Lag, error)
}

// UsageOf tells how some expressions use a label. It returns the conditions that each of their selectors
// has on it, and whether they group, join or relabel by it. The conditions are nil if there are none, or
// if an expression is invalid.
func UsageOf(label string, expressions ...string) (selectors [][]storage.LabelCondition, groups bool) {
	if !mentions(label, expressions) {
		return nil, false
	}
	for _, text := range expressions {
		if checkExpressionSize(text) != nil {
			return nil, false
		}
		e, err := promParser.ParseExpr(text)
		if err != nil {
			return nil, false
		}
		groups = groups || collectLabelUsage(e).groupingLabelNames[label]
		parser.Inspect(e, func(node parser.Node, _ []parser.Node) error {
			if b, ok := node.(*parser.BinaryExpr); ok && b.VectorMatching != nil {
				groups = groups || slices.Contains(b.VectorMatching.Include, label)
			}
			return nil
		})
		for _, matchers := range parser.ExtractSelectors(e) {
			var conditions []storage.LabelCondition
			for _, m := range matchers {
				if m.Name == label {
					conditions = append(conditions, conditionOf(label, m))
				}
			}
			selectors = append(selectors, conditions)
		}
	}
	return selectors, groups
}

func mentions(label string, expressions []string) bool {
	return slices.ContainsFunc(expressions, func(text string) bool { return strings.Contains(text, label) })
}

// ReserveForUsage waits for the memory that UsageOf needs, which the request then holds. It must not be called
// within querymem.Run.
func ReserveForUsage(ctx context.Context, label string, expressions ...string) error {
	if !mentions(label, expressions) {
		return nil
	}
	_, err := querymem.Run(ctx, func(ctx context.Context) (struct{}, error) { return struct{}{}, DeclareParsing(ctx, expressions...) })
	return err
}

// CompilePatterns prepares conditions from another process for matching, in place. Their patterns
// together have the limits of one expression.
func CompilePatterns(ctx context.Context, conditions []match.Condition) error {
	var all strings.Builder
	for _, c := range conditions {
		all.WriteString(strconv.Quote(c.Pattern))
	}
	if err := cmp.Or(checkExpressionSize(all.String()), DeclareParsing(ctx, all.String())); err != nil {
		return err
	}
	for i, c := range conditions {
		if c.Pattern != "" {
			m, err := labels.NewMatcher(labels.MatchRegexp, c.Name, c.Pattern)
			if err != nil {
				return invalidQueryError("%.200v", err)
			}
			conditions[i] = match.Like(c.Name, c.Pattern, m.Matches)
			conditions[i].Negated = c.Negated
		}
	}
	return nil
}
