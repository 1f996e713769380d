package promql

import (
	"regexp/syntax"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxRegexpExpansions limits the strings into which a matcher such as le=~"0.1|0.5" is expanded.
// Beyond this limit, dmt chooses the bucket edges itself, and the matcher only filters them.
const maxRegexpExpansions = 100

const infLabel = "+Inf"

// leBucket is one bucket series of a classic histogram: the number of values up to an edge.
type leBucket struct {
	leValue string // the value of the le label
	edge    sketch.Real
}

// bucketFilter holds a selector's matchers on the le label. A matcher may name any bucket edge,
// even one that no sender uses, because a sketch can count the values below any edge.
type bucketFilter struct {
	matchers       []*labels.Matcher
	hasListedEdges bool       // a matcher lists the bucket edges, as in le=~"0.1|0.5"
	listedBuckets  []leBucket // the listed buckets that satisfy all matchers
}

func (f *bucketFilter) addMatcher(m *labels.Matcher) {
	if matchesAnyValue(m) {
		return
	}
	f.matchers = append(f.matchers, m)
	if texts, ok := expandMatcher(m); ok && !f.hasListedEdges {
		f.hasListedEdges, f.listedBuckets = true, parseBuckets(texts)
	}
	f.listedBuckets = slices.DeleteFunc(f.listedBuckets, func(b leBucket) bool { return !f.accepts(b) })
}

// selectsAll reports whether the filter has no matchers.
func (f *bucketFilter) selectsAll() bool { return len(f.matchers) == 0 }

// selectsAtMostOne reports whether the filter selects at most one bucket.
func (f *bucketFilter) selectsAtMostOne() bool {
	return f.hasListedEdges && len(f.listedBuckets) <= 1
}

// canFormHistogram reports whether the filter leaves enough buckets for a histogram. A histogram
// needs the +Inf bucket and at least one other.
func (f *bucketFilter) canFormHistogram() bool {
	return !f.selectsAtMostOne() && f.accepts(leBucket{leValue: infLabel})
}

// accepts reports whether a bucket satisfies all matchers. Prometheus 2 writes le="1" and
// Prometheus 3 writes le="1.0", so both forms are tried.
func (f *bucketFilter) accepts(b leBucket) bool {
	forms := []string{b.leValue}
	if whole, ok := strings.CutSuffix(b.leValue, ".0"); ok {
		forms = append(forms, whole)
	} else if !strings.ContainsAny(b.leValue, ".eEI") {
		forms = append(forms, b.leValue+".0")
	}
	return !slices.ContainsFunc(f.matchers, func(m *labels.Matcher) bool {
		if m.Type == labels.MatchEqual || m.Type == labels.MatchRegexp {
			return !slices.ContainsFunc(forms, m.Matches)
		}
		return slices.ContainsFunc(forms, func(form string) bool { return !m.Matches(form) })
	})
}

// filterEdges returns the buckets that the filter accepts, out of the given edges and +Inf.
func (f *bucketFilter) filterEdges(edges []float64) []leBucket {
	var list []leBucket
	for _, e := range edges {
		edge, _ := sketch.Float(e) // edges are finite
		list = append(list, leBucket{strconv.FormatFloat(edge.Float64(), 'f', -1, 64), edge.Real()})
	}
	return slices.DeleteFunc(append(list, leBucket{infLabel, sketch.Inf(1)}), func(b leBucket) bool { return !f.accepts(b) })
}

// parseBuckets converts values of the le label to buckets. If several values denote the same
// number, such as "1" and "1.0", it keeps the shortest.
func parseBuckets(texts []string) (list []leBucket) {
	slices.SortStableFunc(texts, func(a, b string) int { return len(a) - len(b) })
	seen := make(map[float64]bool)
	for _, text := range texts {
		edge, err := window.ParseThreshold(strings.ToLower(strings.TrimPrefix(text, "+")))
		if value, floatErr := strconv.ParseFloat(text, 64); err == nil && floatErr == nil && !seen[value] {
			seen[value], list = true, append(list, leBucket{text, edge})
		}
	}
	return list
}

// expandMatcher lists the le values that a matcher accepts, or returns false if it cannot list
// them. It treats the dot in le=~"0.5|1" as a decimal point, not as a wildcard.
func expandMatcher(m *labels.Matcher) ([]string, bool) {
	if m.Type != labels.MatchRegexp {
		return []string{m.Value}, m.Type == labels.MatchEqual
	}
	tree, err := syntax.Parse(m.Value, syntax.Perl)
	if err != nil { // not expected: the PromQL parser has already compiled the expression
		return nil, false
	}
	texts, ok := expandRegexp(tree.Simplify())
	// In a pattern such as le=~"0..", the dots are real wildcards, so its values cannot be listed.
	// A decimal point would appear only once, and not at either end.
	return texts, ok && !slices.ContainsFunc(texts, func(text string) bool {
		return strings.Count(text, ".") > 1 || strings.Trim(text, ".") != text
	})
}

func expandRegexp(re *syntax.Regexp) (texts []string, ok bool) {
	switch re.Op {
	case syntax.OpEmptyMatch, syntax.OpBeginText, syntax.OpEndText:
		return []string{""}, true
	case syntax.OpLiteral:
		return []string{string(re.Rune)}, re.Flags&syntax.FoldCase == 0
	case syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		return []string{"."}, true
	case syntax.OpCharClass:
		for i := 0; i < len(re.Rune); i += 2 {
			for r := re.Rune[i]; r <= re.Rune[i+1] && len(texts) <= maxRegexpExpansions; r++ {
				texts = append(texts, string(r))
			}
		}
	case syntax.OpCapture, syntax.OpAlternate, syntax.OpQuest:
		if re.Op == syntax.OpQuest {
			texts = []string{""}
		}
		for _, sub := range re.Sub {
			more, ok := expandRegexp(sub)
			if texts = append(texts, more...); !ok || len(texts) > maxRegexpExpansions {
				return nil, false
			}
		}
	case syntax.OpConcat:
		return expandConcat(re.Sub)
	default:
		return nil, false
	}
	return texts, len(texts) <= maxRegexpExpansions
}

func expandConcat(subs []*syntax.Regexp) ([]string, bool) {
	const maxLength = 64 // no bucket edge has more characters than this
	texts := []string{""}
	for _, sub := range subs {
		ends, ok := expandRegexp(sub)
		if !ok || len(texts)*len(ends) > maxRegexpExpansions || len(subs) > maxLength {
			return nil, false
		}
		var longer []string
		for _, begin := range texts {
			for _, end := range ends {
				longer = append(longer, begin+end)
			}
		}
		texts = longer
	}
	return texts, true
}
