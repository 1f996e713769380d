// Package coverage compares the series of dmt with those of its upstream Prometheus. It tells PromQL
// at which times dmt lacks data that the upstream has, and the reverse. DESIGN.md has the method.
package coverage

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// NodeLabel holds the node in the label sets and matchers of this package.
	NodeLabel = "dmt_node"

	instanceLabel = "instance"
	jobLabel      = "job"
)

// Store reads dmt's own data. storage.DB implements it, and documents the methods.
type Store interface {
	LabelNames(context.Context, storage.Filter) ([]string, error)
	LiveGroups(ctx context.Context, f storage.Filter, groupBy []string, byNode bool) ([]storage.LiveGroup, error)
	LiveUntil(ctx context.Context, f storage.Filter, since int64) (map[string]int64, error)
	FirstValue(context.Context, storage.Filter) (int64, error)
	Exclusions(ctx context.Context, name string) ([]storage.Ruling, error)
	EachDelete(ctx context.Context, name string, span window.Span, visit func(storage.Deletion)) error
	KeptFromOf(name string) int64
}

// Name is a histogram's name in both sources.
type Name struct {
	Stored   string // such as x
	Upstream string // such as x_seconds_bucket
}

// selector selects one series of each histogram in the upstream.
func (n Name) selector(matchers ...string) string {
	if strings.HasSuffix(n.Upstream, "_bucket") {
		matchers = append(matchers, `le="+Inf"`)
	}
	matchers = append(matchers, fmt.Sprintf("__name__=%q", n.Upstream))
	return "{" + strings.Join(matchers, ",") + "}"
}

// Request selects the series and the time to compare.
type Request struct {
	Name
	Matchers []match.Condition // on stored label names without the resource prefix, and NodeLabel
	Filter   storage.Filter    // the same series in storage, and the time
	Now      time.Time
	// Fresh asks for a recent comparison, even if that means waiting for the upstream.
	Fresh bool

	hasNewNodes bool // the finest survey predates a selected node
}

// Report is the difference between the sources, for the selected series.
type Report struct {
	Missing  spanset.Set // the upstream has data that dmt lacks
	Behind   spanset.Set // a selected target is overdue, and the upstream has newer data or cannot tell
	Own      spanset.Set // dmt has data that the upstream lacks, or has excluded data on purpose
	Excluded spanset.Set // the upstream has data that is deleted or quarantined in dmt
	Upstream spanset.Set // the upstream has any series of the name

	// External holds the labels that the upstream's series gain on their way to dmt.
	External map[string]string
	// Dropped holds the names of the labels that they lose, and Varying of those that they gain with
	// different values.
	Dropped, Varying map[string]bool

	HasNoTargets bool  // the time includes the present, and no selected target has recently sent the name
	IsPresumed   bool  // part of the time could not be compared
	Err          error // the reason for IsPresumed, or for an outdated comparison
	PartialErr   error // the reason why Missing and Behind may lack times
	QuestionErr  error // the reason why Missing or Behind may include times without samples

	isMirrored map[string]bool // of the finest survey
}

// HasAllOf reports whether the upstream scrapes or has scraped a node, and dmt lacks none of its samples
// in span. If dmt has no values of such a node, the target was down or removed.
func (r *Report) HasAllOf(node string, span window.Span) bool {
	if r.Err != nil || r.PartialErr != nil || r.IsPresumed || !r.isMirrored[node] {
		return false
	}
	return !spanset.Overlaps(r.Missing, span) && !spanset.Overlaps(r.Behind, span)
}

// Compare returns the difference between the sources. It waits for the upstream only if the cache has
// no usable survey or a selected target is overdue, and then for a few seconds at most. An error is of
// the store or of ctx.
func (c *Cache) Compare(ctx context.Context, req Request) (*Report, error) {
	surveys, surveyErr := c.surveysFor(ctx, req)
	r := &Report{
		External: map[string]string{},
		Dropped:  map[string]bool{},
		Varying:  map[string]bool{},
		Err:      surveyErr,
	}
	for _, s := range slices.Backward(surveys) {
		maps.Copy(r.External, s.external)
		maps.Copy(r.Dropped, s.dropped)
		maps.Copy(r.Varying, s.varying)
	}

	// The finest survey of a time applies.
	rest := req.Filter.Span
	for _, s := range surveys {
		within := rest.Intersect(window.Span{From: s.from, To: window.MaxTime})
		rest.To = min(rest.To, s.from)

		matchers := slices.DeleteFunc(slices.Clone(req.Matchers), func(m match.Condition) bool {
			return !s.keepsLabel(m.Name)
		})
		r.Missing = s.missing.addSelected(r.Missing, within, matchers, r.External)
		r.Own = s.own.addSelected(r.Own, within, matchers, nil)
		r.Excluded = s.excluded.addSelected(r.Excluded, within, matchers, r.External)

		upstream := spanset.Intersect(s.upstream, spanset.Add(nil, within))
		r.Upstream = spanset.AddAll(r.Upstream, upstream)
		r.PartialErr = cmp.Or(r.PartialErr, s.partialErr)
		r.QuestionErr = cmp.Or(r.QuestionErr, s.questionErr)
	}
	r.IsPresumed = !rest.Empty()

	if r.IsPresumed || len(r.Excluded) > 0 {
		first, err := c.store.FirstValue(ctx, storage.Filter{Names: req.Filter.Names})
		if err != nil {
			return nil, err
		}
		before := spanset.Add(nil, window.Span{From: window.MinTime, To: first})

		// A quarantine of all time does not hide the history that other series have from before dmt.
		history := spanset.Intersect(r.Missing, before)
		r.Own = spanset.AddAll(r.Own, spanset.Subtract(r.Excluded, history))

		// Without a survey, presume that only the upstream has the time before dmt's first value.
		unknown := spanset.Add(nil, rest)
		r.Missing = spanset.AddAll(r.Missing, spanset.Intersect(unknown, before))
		r.Own = spanset.AddAll(r.Own, spanset.Subtract(unknown, before))
	}
	if len(surveys) == 0 {
		return r, ctx.Err()
	}

	r.isMirrored = surveys[0].isMirrored

	hasNewNodes, err := c.checkTargets(ctx, req, surveys[0], r)
	if hasNewNodes && req.Fresh && !req.hasNewNodes {
		// Repeat once with a new survey, so that the data of a new sender does not vanish.
		req.hasNewNodes = true
		return c.Compare(ctx, req)
	}
	return r, err
}

// ExternalLabels returns Report.External alone. It waits like Compare. An error means that labels may be absent.
func (c *Cache) ExternalLabels(ctx context.Context, req Request) (map[string]string, error) {
	surveys, err := c.surveysFor(ctx, req)
	external := make(map[string]string)
	for _, s := range slices.Backward(surveys) {
		maps.Copy(external, s.external)
	}
	return external, err
}

// OnTarget returns the conditions that select whole targets.
func OnTarget(conditions []storage.LabelCondition) []storage.LabelCondition {
	return slices.DeleteFunc(slices.Clone(conditions), func(c storage.LabelCondition) bool {
		return c.Label() != match.Node && !remotewrite.IsTargetLabel(c.Label())
	})
}

// HasExclusions reports whether values of a stored name were deleted or quarantined.
func (c *Cache) HasExclusions(ctx context.Context, name string) (bool, error) {
	list, err := c.store.Exclusions(ctx, name)
	return len(list) > 0, err
}

// seriesBySpan lists series under spans of time. Many series share a span, as after an outage.
type seriesBySpan map[window.Span][]labels.Labels

func (b seriesBySpan) add(series labels.Labels, set spanset.Set) {
	for _, s := range set {
		b[s] = append(b[s], series)
	}
}

// addSelected adds the spans of the selected series to set. defaults stand in for absent labels.
func (b seriesBySpan) addSelected(
	set spanset.Set,
	within window.Span,
	matchers []match.Condition,
	defaults map[string]string,
) spanset.Set {
	isSelected := func(l labels.Labels) bool {
		for _, m := range matchers {
			value := cmp.Or(l.Get(m.Name), defaults[m.Name])
			if !m.Match(value) {
				return false
			}
		}
		return true
	}

	for span, list := range b {
		if span.Overlaps(within) && slices.ContainsFunc(list, isSelected) {
			set = spanset.Add(set, span.Intersect(within))
		}
	}
	return set
}

func (b seriesBySpan) sizeBytes() (n int) {
	for _, list := range b {
		for _, l := range list {
			n += int(l.ByteSize()) + 32
		}
	}
	return n
}
