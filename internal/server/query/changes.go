package query

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/changes"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxChangeSteps limits the steps of the searched window. It gives an hour steps of a minute. More steps would
	// date a change more exactly, at the cost of more rows and more noise in each.
	maxChangeSteps = 100

	// explainedChanges is the number of changes that are explained. Each reads all series of its name.
	explainedChanges = 3

	// examinationBytes estimates the memory of an examination after its steps have been dropped.
	examinationBytes = 600
)

// Changes ranks the metric names whose distribution has changed.
func Changes(ctx context.Context, source Source, q window.ChangesQuery, now time.Time) (window.Changes, error) {
	q, err := q.Check(now)
	if err != nil {
		return window.Changes{}, err
	}
	if err := source.Await(ctx, Freshness{Level: q.Read, MaxStaleness: q.MaxStaleness}); err != nil {
		return window.Changes{}, err
	}

	tiers, err := source.Tiers()
	if err != nil {
		return window.Changes{}, err
	}
	searched := q.Span.Outward(tiers.Base())
	step := plot.Step(searched, tiers.Base(), maxChangeSteps)
	searched.From = step.Floor(searched.From)

	e := examiner{source: source, searched: searched, step: step, tiers: tiers}
	e.nodeCutoffs, _ = tiers.Horizons(now.Unix())

	matcher, err := q.Matcher()
	if err != nil {
		return window.Changes{}, err
	}
	names, err := listNames(ctx, source, matcher, q.Span)
	if err != nil {
		return window.Changes{}, err
	}
	list, err := e.examineAll(ctx, names)
	if err != nil {
		return window.Changes{}, err
	}
	expired, err := e.findExpiredNames(ctx, matcher, list)
	if err != nil {
		return window.Changes{}, err
	}

	result := rankChanges(list, q.Top)
	result.Warnings = append(result.Warnings, display.ExpiredNamesWarnings(expired)...)
	result.Span = searched
	result.Step = step.Duration()

	for i := range min(len(result.Changes), explainedChanges) {
		c := &result.Changes[i]
		err := addLabels(ctx, source, c, now)
		if isAboutOneMetric(err) {
			result.Warnings = append(result.Warnings, fmt.Sprintf("the labels of %s were not searched: %v", c.Name, err))
		} else if err != nil {
			return window.Changes{}, err
		}
	}

	result.MissingClusters = source.Notices().MissingClusters
	return result, nil
}

// isAboutOneMetric reports whether an error of a read leaves the other metrics readable: the metric exceeds a limit
// of queries, or it has just been deleted.
func isAboutOneMetric(err error) bool {
	_, isInput := errors.AsType[*window.InputError](err)
	return isInput || errors.Is(err, window.ErrUnknownMetric)
}

// examination is the search for a change in one name, or in one unit of a name that has several.
type examination struct {
	selector window.Selector
	units    []string // of the values that were read, as in window.Result

	hasExpired bool // values of the searched window have expired
	isJudged   bool
	skipped    error
	shift      changes.Shift
	change     *window.MetricChange // nil if there is none
}

// listNames returns the sorted names that match, and have data in a span.
func listNames(ctx context.Context, source Source, matcher window.NodeMatcher, span window.Span) ([]string, error) {
	all, err := source.Names(ctx, storage.Filter{Span: span})
	if err != nil {
		return nil, err
	}

	names := slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(name string) bool { return !matcher.Match(name) })
	return names, querymem.From(ctx).Need(querymem.List, len(names), examinationBytes)
}

// examineAll returns the examinations of some names, in their order. It stops at the first error that is not about
// one metric.
func (e examiner) examineAll(ctx context.Context, names []string) ([]examination, error) {
	byName := make([][]examination, len(names))
	err := ReadEach(ctx, e.source, len(names), func(ctx context.Context, i int) error {
		whole, err := e.examineSelector(ctx, names[i]+"{*}")
		if !errors.Is(err, errMixedUnits) {
			byName[i] = []examination{whole}
			return err
		}

		// Together, a shift of traffic between the units would look like a change.
		byName[i] = nil
		for _, unit := range whole.units {
			x, err := e.examineSelector(ctx, names[i]+"{"+window.UnitLabel+"="+strconv.Quote(unit)+",*}")
			if err != nil {
				return err
			}
			byName[i] = append(byName[i], x)
		}
		return nil
	})
	return slices.Concat(byName...), err
}

func (e examiner) examineSelector(ctx context.Context, text string) (x examination, err error) {
	if x.selector, err = window.ParseSelector(text); err != nil {
		return x, fmt.Errorf("select %s: %w", text, err)
	}

	err = e.examine(ctx, &x)
	if isAboutOneMetric(err) {
		x.skipped = err
		return x, nil
	}
	return x, err
}

// findExpiredNames returns the sorted names that have lost values of the searched window.
func (e examiner) findExpiredNames(ctx context.Context, matcher window.NodeMatcher, list []examination) ([]string, error) {
	names, err := e.source.ExpiredNames(ctx, e.searched)
	if err != nil {
		return nil, err
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !matcher.Match(name) })

	// At a gateway, the rule of one cluster also cuts the results of the others, which only the reads show.
	for _, x := range list {
		if x.hasExpired {
			names = append(names, x.selector.Name())
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// rankChanges collects the results of examinations that are sorted by name.
func rankChanges(list []examination, top int) (result window.Changes) {
	names := make(map[string]bool)
	judged := make(map[string]bool)
	var changed []examination

	for _, x := range list {
		name := x.selector.Name()
		names[name] = true
		if x.isJudged {
			judged[name] = true
		}
		if x.change != nil {
			changed = append(changed, x)
		}
		if x.skipped != nil {
			result.Warnings = append(result.Warnings, fmt.Sprintf("%s was not examined: %v", name, x.skipped))
		}
	}

	slices.SortStableFunc(changed, func(a, b examination) int {
		return changes.Compare(a.shift, b.shift)
	})
	for _, x := range changed[:min(len(changed), top)] {
		result.Changes = append(result.Changes, *x.change)
	}

	result.Names = len(names)
	result.Examined = len(judged)
	result.Omitted = len(changed) - len(result.Changes)
	return result
}

// addLabels explains a change, and adds the causes and the movers to it.
func addLabels(ctx context.Context, source Source, c *window.MetricChange, now time.Time) error {
	q := c.ExplainQuery()
	q.Read = window.Stale // the source is up to date

	e, err := Explain(ctx, source, q, now)
	c.Causes = e.Causes
	c.Movers = e.Movers
	return err
}
