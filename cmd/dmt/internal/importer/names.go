package importer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/importer/source"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
)

const (
	nameLabel = "__name__"
	edgeLabel = "le"

	// maxProbeBytes is how much of a name without a declared type is searched for a native histogram. More
	// finds a name that was a float at first, and reads more of every former counter and gauge.
	maxProbeBytes = 256 << 10
)

// Selector selects histograms. The zero value selects all.
type Selector struct {
	text          string
	names, others source.Selector
}

// ParseSelector parses a selector of PromQL, which names a histogram with or without _bucket. It may end
// in *, like dmt's own selectors.
func ParseSelector(text string) (Selector, error) {
	s := Selector{text: text}
	if open, ok := strings.CutSuffix(text, "*}"); ok {
		text = open + "}"
	}
	matchers, err := parser.NewParser(parser.Options{}).ParseMetricSelector(text)
	if err != nil {
		return s, fmt.Errorf(`%.200q is not a selector like http_seconds{job="shop"}: %w`, s.text, err)
	}

	for _, m := range matchers {
		switch m.Name {
		case edgeLabel:
			return s, fmt.Errorf("%.200q: histograms are imported with all their buckets; remove the label le", s.text)
		case nameLabel:
			s.names = append(s.names, m)
		default:
			s.others = append(s.others, m)
		}
	}
	return s, nil
}

func (s *Selector) selectsName(name string) bool {
	return !slices.ContainsFunc(s.names, func(m *labels.Matcher) bool {
		if m.Type == labels.MatchNotEqual || m.Type == labels.MatchNotRegexp {
			return !m.Matches(name) || !m.Matches(name+"_bucket")
		}
		return !m.Matches(name) && !m.Matches(name+"_bucket")
	})
}

// matchAny returns a matcher for some values of a label, which must be valid UTF-8.
func matchAny(label string, values ...string) *labels.Matcher {
	if len(values) == 1 {
		return labels.MustNewMatcher(labels.MatchEqual, label, values[0])
	}
	return labels.MustNewMatcher(labels.MatchRegexp, label, strings.Join(lists.Map(values, regexp.QuoteMeta), "|"))
}

// histogramName is a name under which the source may have selected histograms.
type histogramName struct {
	name      string
	selectors []*Selector
	isGauge   bool  // a target declares it as a gauge histogram
	probeErr  error // why its type is unknown
}

// findNames returns the names to import, sorted.
func (im *importer) findNames(ctx context.Context) (found []histogramName, _ error) {
	all, err := im.Source.Names(ctx, im.Span)
	if err != nil {
		return nil, err
	}
	types, err := im.Source.Types(ctx)
	if err != nil {
		return nil, err
	}

	isClassic := make(map[string]bool)
	for _, series := range all {
		name, isBucket := strings.CutSuffix(series, "_bucket")
		if isBucket || im.Source.HasNativeHistograms() {
			isClassic[name] = isClassic[name] || isBucket
		}
	}

	for _, name := range slices.Sorted(maps.Keys(isClassic)) {
		n := histogramName{name: name, isGauge: slices.Contains(types[name], "gaugehistogram")}
		for i := range im.Selectors {
			if im.Selectors[i].selectsName(name) {
				n.selectors = append(n.selectors, &im.Selectors[i])
			}
		}
		if len(n.selectors) == 0 {
			continue
		}

		// Only the samples show whether a name of former targets, or of remote write, is a native histogram.
		isHistogram := isClassic[name] || n.isGauge || slices.Contains(types[name], "histogram") || n.isSpelledOut()
		isPart := isClassic[strings.TrimSuffix(name, "_sum")] || isClassic[strings.TrimSuffix(name, "_count")]
		if !isHistogram && !isPart && len(types[name]) == 0 {
			isHistogram, n.probeErr = im.probeNative(ctx, name)
		}
		if isHistogram || n.probeErr != nil {
			found = append(found, n)
		}
	}
	return found, nil
}

func (n *histogramName) isSpelledOut() bool {
	return slices.ContainsFunc(n.selectors, func(s *Selector) bool {
		return len(s.names) == 1 && s.names[0].Type == labels.MatchEqual
	})
}

// probeNative reports whether the first series of a name have native histograms.
func (im *importer) probeNative(ctx context.Context, name string) (isNative bool, _ error) {
	selector := source.Selector{matchAny(nameLabel, name), matchAny("quantile", "")}
	sizeBytes := 0
	err := im.Source.Read(ctx, []source.Selector{selector}, im.Span, func(s source.Series) error {
		for _, c := range s.Chunks {
			has, err := c.HasHistograms()
			if err != nil {
				return err
			}
			isNative = isNative || has
			sizeBytes += chunkOverheadBytes + len(c.Data.Bytes())
		}

		if sizeBytes > maxProbeBytes {
			return errFull
		}
		return nil
	})

	if errors.Is(err, errFull) {
		return isNative, nil
	}
	return isNative, err
}
