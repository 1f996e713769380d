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

// maxSpellings bounds the texts that a regular expression on le is expanded to. One that
// matches more selects among the rows of the heat map.
const maxSpellings = 100

const infLabel = "+Inf"

// bucket is a series of a classic histogram: the number of values up to an edge.
type bucket struct {
	label string // the value of le
	edge  sketch.Real
}

// bucketFilter is the conditions of a selector on le. A sketch can count up to any edge, so an
// edge that a condition names exists, whatever the buckets of the senders are.
type bucketFilter struct {
	matchers []*labels.Matcher
	listed   bool     // a matcher lists its edges
	named    []bucket // those of them that all matchers accept
}

func (f *bucketFilter) add(m *labels.Matcher) {
	if matchesAnyValue(m) {
		return
	}
	f.matchers = append(f.matchers, m)
	if texts, ok := spellings(m); ok && !f.listed {
		f.listed, f.named = true, parseBuckets(texts)
	}
	f.named = slices.DeleteFunc(f.named, func(b bucket) bool { return !f.accepts(b) })
}

// all reports whether there is no condition.
func (f *bucketFilter) all() bool { return len(f.matchers) == 0 }

// single reports whether at most one bucket is selected.
func (f *bucketFilter) single() bool { return f.listed && len(f.named) <= 1 }

// includeInf reports whether the selected buckets may form a histogram.
func (f *bucketFilter) includeInf() bool { return !f.single() && f.accepts(bucket{label: infLabel}) }

// accepts reports whether a bucket meets all conditions. Prometheus 2 writes le="1" and
// Prometheus 3 le="1.0", so either form counts.
func (f *bucketFilter) accepts(b bucket) bool {
	forms := []string{b.label}
	if whole, ok := strings.CutSuffix(b.label, ".0"); ok {
		forms = append(forms, whole)
	} else if !strings.ContainsAny(b.label, ".eEI") {
		forms = append(forms, b.label+".0")
	}
	return !slices.ContainsFunc(f.matchers, func(m *labels.Matcher) bool {
		if m.Type == labels.MatchEqual || m.Type == labels.MatchRegexp {
			return !slices.ContainsFunc(forms, m.Matches)
		}
		return slices.ContainsFunc(forms, func(form string) bool { return !m.Matches(form) })
	})
}

// among returns the selected ones of the buckets with some edges and +Inf.
func (f *bucketFilter) among(edges []sketch.Number) []bucket {
	var list []bucket
	for _, e := range edges {
		list = append(list, bucket{strconv.FormatFloat(e.Float64(), 'f', -1, 64), e.Real()})
	}
	return slices.DeleteFunc(append(list, bucket{infLabel, sketch.Inf(1)}), func(b bucket) bool { return !f.accepts(b) })
}

// parseBuckets returns a bucket for each distinct number among the texts, under its shortest text.
func parseBuckets(texts []string) (list []bucket) {
	slices.SortStableFunc(texts, func(a, b string) int { return len(a) - len(b) })
	seen := make(map[float64]bool)
	for _, text := range texts {
		edge, err := window.ParseThreshold(strings.ToLower(strings.TrimPrefix(text, "+")))
		if value, floatErr := strconv.ParseFloat(text, 64); err == nil && floatErr == nil && !seen[value] {
			seen[value], list = true, append(list, bucket{text, edge})
		}
	}
	return list
}

// spellings returns the texts that a matcher accepts, if they are few. An unescaped dot is
// taken for a dot where a number may have one, as in le=~"0.5|1".
func spellings(m *labels.Matcher) ([]string, bool) {
	if m.Type != labels.MatchRegexp {
		return []string{m.Value}, m.Type == labels.MatchEqual
	}
	tree, err := syntax.Parse(m.Value, syntax.Perl)
	if err != nil { // the parser has compiled it
		return nil, false
	}
	texts, ok := expand(tree.Simplify())
	return texts, ok && !slices.ContainsFunc(texts, func(text string) bool { // as from le=~"0.."
		return strings.Count(text, ".") > 1 || strings.Trim(text, ".") != text
	})
}

func expand(re *syntax.Regexp) (texts []string, ok bool) {
	switch re.Op {
	case syntax.OpEmptyMatch, syntax.OpBeginText, syntax.OpEndText:
		return []string{""}, true
	case syntax.OpLiteral:
		return []string{string(re.Rune)}, re.Flags&syntax.FoldCase == 0
	case syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		return []string{"."}, true
	case syntax.OpCharClass:
		for i := 0; i < len(re.Rune); i += 2 {
			for r := re.Rune[i]; r <= re.Rune[i+1] && len(texts) <= maxSpellings; r++ {
				texts = append(texts, string(r))
			}
		}
	case syntax.OpCapture, syntax.OpAlternate, syntax.OpQuest:
		if re.Op == syntax.OpQuest {
			texts = []string{""}
		}
		for _, sub := range re.Sub {
			more, ok := expand(sub)
			if texts = append(texts, more...); !ok || len(texts) > maxSpellings {
				return nil, false
			}
		}
	case syntax.OpConcat:
		return expandConcat(re.Sub)
	default:
		return nil, false
	}
	return texts, len(texts) <= maxSpellings
}

func expandConcat(subs []*syntax.Regexp) ([]string, bool) {
	const maxLength = 64 // more than any number needs
	texts := []string{""}
	for _, sub := range subs {
		ends, ok := expand(sub)
		if !ok || len(texts)*len(ends) > maxSpellings || len(subs) > maxLength {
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
