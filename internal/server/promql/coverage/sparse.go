package coverage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// Prometheus skips the samples between the steps of a range query, but VictoriaMetrics reads them all. This
// file surveys long times without range queries. Its responses repeat the labels of a series for each step,
// so it is not used with Prometheus.

const (
	// minSparseStepSeconds is the shortest step for which a rejected range query is replaced. VictoriaMetrics
	// counts a block of up to 8,192 samples for each term, so with a smaller value the terms would be rejected
	// too. With a larger one, more surveys fail.
	minSparseStepSeconds = 2 * 3600

	// maxBlockSeconds is the step from which no range query is tried. With a smaller value, several terms decode
	// the same block, and take longer than the range. With a larger one, more surveys read every sample.
	maxBlockSeconds = 2 * 86400

	// maxCallPoints is the number of points at which a call of sampleSparsely aims. A larger value needs
	// more memory, and a smaller one more calls.
	maxCallPoints = 20_000

	// maxTargets bounds the memory of a survey by target, which no single response does here.
	maxTargets = 4 * maxSeries
)

// errNeedsSparse means that a range query makes the upstream read too many samples.
var errNeedsSparse = errors.New("too many samples for a range query")

// tryRange is sample, or returns errNeedsSparse if the methods of this file should replace it.
func (s *surveyor) tryRange(expression string, from, until, step int64) ([]sampledSeries, error) {
	mayBeSparse := !s.isPrometheus && step >= minSparseStepSeconds
	if mayBeSparse && step >= maxBlockSeconds {
		return nil, errNeedsSparse
	}

	list, err := s.cache.upstream.sample(s.cache.ctx, expression, from, until, step)
	if mayBeSparse && errors.Is(err, ErrTooLarge) {
		return nil, errNeedsSparse
	}
	return list, err
}

// sampleSparsely is sample by instant queries, with one term for each step. term returns the expression for
// a time that lies some seconds before the evaluation time, and must look back at most lookbackSeconds.
// More than limit series are ErrTooLarge.
func (p *prober) sampleSparsely(
	ctx context.Context,
	term func(offsetSeconds int64) string,
	from, until, step int64,
	limit int,
) ([]sampledSeries, error) {
	byLabels := make(map[string]*sampledSeries)
	var partialErr error

	// The first call has a single step, and shows how many fit into the next ones.
	maxTerms := 1
	maxPoints := maxCallPoints
	for next := until; next >= from; {
		var terms []string
		size := 0
		for at := next; at >= from && len(terms) < maxTerms; at -= step {
			text := labelTerm(term(next-at), len(terms))
			size += len(text)
			if len(terms) > 0 && size > maxExpressionBytes {
				break
			}
			terms = append(terms, text)
		}

		// VictoriaMetrics takes the step of an instant query for the lookback of timestamp.
		form := url.Values{"time": {strconv.FormatInt(next, 10)}, "step": {strconv.Itoa(lookbackSeconds)}}
		list, err := p.query(ctx, "query", strings.Join(terms, " or "), window.Span{}, form)
		if errors.Is(err, ErrTooLarge) && len(terms) > 1 {
			// Older steps have far more series than the newer ones.
			maxTerms, maxPoints = 1, 0
			continue
		}
		if ignorePartial(err) != nil {
			return nil, err
		}
		partialErr = cmp.Or(partialErr, err)

		for _, sampled := range list {
			i, err := strconv.Atoi(sampled.Metric[termLabel])
			if err != nil || i < 0 || i >= len(terms) {
				return nil, fmt.Errorf("read the response of the upstream Prometheus: a series has no valid label %s", termLabel)
			}
			delete(sampled.Metric, termLabel)

			key := string(labels.FromMap(sampled.Metric).Bytes(nil))
			if byLabels[key] == nil {
				byLabels[key] = &sampledSeries{Metric: sampled.Metric}
			}
			point := model.SamplePair{Timestamp: model.TimeFromUnix(next - int64(i)*step), Value: sampled.Value.Value}
			byLabels[key].Values = append(byLabels[key].Values, point)
		}
		if len(byLabels) > limit {
			return nil, ErrTooLarge
		}

		next -= int64(len(terms)) * step
		maxTerms = max(1, maxPoints*len(terms)/max(1, len(list)))
	}

	var all []sampledSeries
	for _, key := range slices.Sorted(maps.Keys(byLabels)) {
		series := byLabels[key]
		slices.SortFunc(series.Values, func(a, b model.SamplePair) int {
			return cmp.Compare(a.Timestamp, b.Timestamp)
		})
		all = append(all, *series)
	}
	return all, partialErr
}

// listShortSeries finds the steps in which the upstream's index has the short series. Each of onNodes
// selects some of them.
func (s *surveyor) listShortSeries(isShort map[*scrapedSeries]bool, onNodes []string) error {
	// One call for each step is enough, even if it also lists other nodes.
	selector := s.selector()
	if len(onNodes) == 1 {
		selector = s.selector(onNodes[0])
	}

	c := s.cache
	for from := s.from; from < s.until; from += s.stepSeconds {
		step := window.Span{From: from, To: from + s.stepSeconds}
		listed, err := c.upstream.listSeries(c.ctx, selector, step)
		if err := s.acceptPartial(err); err != nil {
			return err
		}

		for _, metric := range listed {
			series := s.findOrAddScraped(metric)
			if isShort[series] && !slices.Contains(series.listed, step) {
				series.listed = append(series.listed, step)
				series.possible = spanset.Add(series.possible, step)
			}
		}
	}
	return nil
}

// findMissingListed records the steps that list a short series. A listing may include series from outside
// its time, so a step in which dmt has the job gets a question.
func (s *surveyor) findMissingListed(series *scrapedSeries, excluded spanset.Set) {
	for _, step := range series.listed {
		for _, gap := range spanset.Subtract(spanset.Set{step}, excluded) {
			if spanset.Overlaps(series.job.received, gap) {
				s.addMissingUnlessEmpty(series, gap, series.identity, gap)
			} else {
				s.addMissing(series, gap)
			}
		}
	}
}
