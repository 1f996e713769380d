package coverage

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// Series come and go too often to locate each between two steps. Jobs rarely do, and they reveal the
// differences that matter most: the upstream's retention, and an outage of either source.

const (
	// fineSteps is the number of parts into which a step is divided where a job begins or ends.
	fineSteps = 100

	// maxRefinedSteps limits these steps, each of which costs a call.
	maxRefinedSteps = 6
)

// job is the state of all series with one value of the label job.
type job struct {
	isSampled map[int64]bool // by step time: the upstream had a series
	sampled   spanset.Set    // the sampled scrapes of all its series

	// These are the upstream's state within the refined steps.
	present spanset.Set
	absent  spanset.Set

	received        spanset.Set // dmt has one of the upstream's series
	intervalSeconds int64
}

func (s *surveyor) findOrAddJob(name string) *job {
	if s.jobs[name] == nil {
		s.jobs[name] = &job{isSampled: make(map[int64]bool)}
	}
	return s.jobs[name]
}

func (l level) fineStepSeconds() int64 {
	return max(minIntervalSeconds, l.stepSeconds/fineSteps)
}

// marginSeconds is the uncertainty that remains at the beginning and end of a job.
func (l level) marginSeconds() int64 {
	return l.fineStepSeconds() + maxIntervalSeconds
}

// locateJobs samples the steps in which a job begins or ends more finely, the oldest first.
func (s *surveyor) locateJobs() error {
	jobsByStep := make(map[int64][]string) // by the start of the step
	for name, j := range s.jobs {
		for at := range j.isSampled {
			neighbours := []int64{at - s.stepSeconds, at + s.stepSeconds}
			for _, other := range neighbours {
				isSurveyed := other >= s.from && other <= s.until
				if isSurveyed && !j.isSampled[other] {
					from := min(at, other)
					jobsByStep[from] = append(jobsByStep[from], name)
				}
			}
		}
	}

	starts := slices.Sorted(maps.Keys(jobsByStep))
	if len(starts) > maxRefinedSteps {
		starts = starts[:maxRefinedSteps]
	}

	for _, from := range starts {
		step := window.Span{From: from, To: from + s.stepSeconds}
		for _, onJobs := range splitMatcher(jobLabel, jobsByStep[from]) {
			if err := s.refineStep(step, onJobs); err != nil {
				return err
			}
		}
	}

	for _, series := range s.scraped {
		series.likely = spanset.Subtract(series.likely, series.job.absent)
		series.possible = spanset.Subtract(series.possible, series.job.absent)
	}
	return nil
}

// refineStep records when the selected jobs were present and absent within a step.
func (s *surveyor) refineStep(step window.Span, onJobs string) error {
	fineStep := s.fineStepSeconds()
	list, err := s.readScrapeAges(s.selector(onJobs), []string{jobLabel}, step.From, step.To, fineStep)

	for _, sampled := range list {
		j := s.findOrAddJob(sampled.Metric[jobLabel])
		for _, p := range sampled.Values {
			at := scrapeTime(p)
			around := window.Span{From: at - fineStep, To: at + s.marginSeconds()}
			j.present = spanset.Add(j.present, around)
		}

		// After a partial response, the job remains possible in the whole step.
		if err == nil {
			j.absent = spanset.Add(j.absent, step)
		}
		j.absent = spanset.Subtract(j.absent, j.present)
	}
	return ignorePartial(err)
}

// MatchOneOf returns a matcher for a list of values. It can only be printed.
func MatchOneOf(label string, values ...string) *labels.Matcher {
	patterns := slices.Sorted(slices.Values(values))
	patterns = slices.Compact(patterns)
	for i, value := range patterns {
		patterns[i] = regexp.QuoteMeta(value)
	}

	return &labels.Matcher{
		Type:  labels.MatchRegexp,
		Name:  label,
		Value: strings.Join(patterns, "|"),
	}
}

// patternBytes returns the size that a value adds to the text of MatchOneOf, at most.
func patternBytes(value string) int {
	return len(strconv.Quote(regexp.QuoteMeta(value))) - len(`""`) + len("|")
}

// splitMatcher returns matchers that together select the values, and of which each fits into an expression.
func splitMatcher(label string, values []string) (matchers []string) {
	values = slices.Compact(slices.Sorted(slices.Values(values)))
	first, size := 0, 0
	for i, value := range values {
		size += patternBytes(value)
		if i+1 == len(values) || size+patternBytes(values[i+1]) > maxExpressionBytes {
			matchers = append(matchers, MatchOneOf(label, values[first:i+1]...).String())
			first, size = i+1, 0
		}
	}
	return matchers
}

// readIntervals reads the scrape interval of each job. Only the finest survey needs it.
func (s *surveyor) readIntervals() error {
	if s.level != levels[0] || len(s.scraped) == 0 {
		return nil
	}

	c := s.cache
	now := s.until + settleSeconds
	counts := fmt.Sprintf("max by (job) (count_over_time(%s[%ds]))", s.selector(), maxIntervalSeconds)
	list, err := c.upstream.sampleAt(c.ctx, counts, now)

	for _, sampled := range list {
		scrapes := max(1, int64(sampled.Value.Value))
		j := s.findOrAddJob(sampled.Metric[jobLabel])
		j.intervalSeconds = max(minIntervalSeconds, maxIntervalSeconds/scrapes)
	}
	return s.acceptPartial(err)
}
