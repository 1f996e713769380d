package coverage

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/ingest/remotewrite"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// livenessSlackSeconds is how far a live span may reach beyond the scrapes of its series.
const livenessSlackSeconds = 60

// pair holds the series of both sources that agree in all shared labels. Usually there is one of each.
type pair struct {
	scraped []*scrapedSeries
	stored  []storedSeries
}

// pairSeries pairs the series by the label names that both sources have, because relabelling on the
// way to dmt may add and remove others.
func (s *surveyor) pairSeries() map[string]*pair {
	isStored := map[string]bool{jobLabel: true, NodeLabel: true}
	for _, name := range s.storedNames {
		isStored[strings.TrimPrefix(name, window.ResourcePrefix)] = true
	}
	for _, x := range s.exclusions {
		for name := range x.labels {
			isStored[name] = true
		}
	}
	// A listing may include series from outside its time, so prefer the names of the sampled series.
	all := slices.Collect(maps.Values(s.scraped))
	hasSamples := slices.ContainsFunc(all, func(series *scrapedSeries) bool { return len(series.certain) > 0 })
	for _, series := range all {
		series.labels.Range(func(l labels.Label) {
			if isStored[l.Name] && (len(series.certain) > 0 || !hasSamples) {
				s.sharedNames, isStored[l.Name] = append(s.sharedNames, l.Name), false
			}
		})
	}
	slices.Sort(s.sharedNames)
	pairs := make(map[string]*pair)
	pairOf := func(l labels.Labels) *pair {
		if !l.Has(NodeLabel) {
			l = labels.NewBuilder(l).Set(NodeLabel, nodeOf(l)).Labels()
		}
		key := string(l.BytesWithLabels(nil, s.sharedNames...))
		if pairs[key] == nil {
			pairs[key] = new(pair)
		}
		return pairs[key]
	}
	for _, series := range all {
		p := pairOf(series.labels)
		p.scraped = append(p.scraped, series)
	}
	for _, series := range s.stored {
		p := pairOf(series.labels)
		p.stored = append(p.stored, series)
	}
	return pairs
}

// nodeOf returns the node under which ingestion stores a series, which may have no instance.
func nodeOf(l labels.Labels) string {
	return remotewrite.DefaultNode(l.Get(NodeLabel), l.Get(jobLabel))
}

// compare records the differences of all pairs in the survey.
func (s *surveyor) compare(pairs map[string]*pair) {
	first := window.MaxTime // the first time at which dmt has any of the upstream's series
	var received []storedSeries
	for _, p := range pairs {
		s.removeOtherSenders(p)
		for _, series := range p.stored {
			first, received = min(first, series.live[0].From), append(received, series)
			j := s.jobOf(p)
			j.received = spanset.AddAll(j.received, series.live)
		}
	}
	for _, p := range pairs {
		s.comparePair(p, first)
	}
	s.findAddedLabels(append(received, s.ambiguous...))
}

func (s *surveyor) jobOf(p *pair) *job {
	if len(p.scraped) > 0 {
		return p.scraped[0].job
	}
	return s.findOrAddJob(p.stored[0].labels.Get(jobLabel))
}

// removeOtherSenders leaves in p only the stored series that came from the upstream. Of several that
// are live at once, that is the one with the fewest labels.
func (s *surveyor) removeOtherSenders(p *pair) {
	slices.SortFunc(p.stored, func(a, b storedSeries) int {
		return cmp.Or(a.labels.Len()-b.labels.Len(), labels.Compare(a.labels, b.labels))
	})
	var live spanset.Set
	var numLabels int
	p.stored = slices.DeleteFunc(p.stored, func(series storedSeries) bool {
		isSecond := spanset.Seconds(spanset.Intersect(series.live, live)) >= min(livenessSlackSeconds, spanset.Seconds(series.live))
		if isSecond && slices.Contains(s.sharedNames, NodeLabel) || len(p.scraped) == 0 && !s.mayBeUnsampled(series) {
			if series.labels.Len() == numLabels {
				s.ambiguous = append(s.ambiguous, series)
			}
			s.addOwn(series.labels, series.live)
			return true
		}
		live, numLabels = spanset.AddAll(live, series.live), series.labels.Len()
		return false
	})
}

// mayBeUnsampled reports whether the upstream may have had a series between two steps. That is open
// only in a survey by target, which has no listing.
func (s *surveyor) mayBeUnsampled(series storedSeries) bool {
	return s.byTarget && s.jobs[series.labels.Get(jobLabel)] != nil && spanset.Seconds(series.live) <= s.stepSeconds+maxIntervalSeconds
}

func (s *surveyor) addOwn(l labels.Labels, set spanset.Set) {
	if n := len(set); n > 0 && set[n-1].To > s.until-maxIntervalSeconds {
		set[n-1].To = window.MaxTime
	}
	s.own.add(l, set)
}

func (s *surveyor) comparePair(p *pair, first int64) {
	var live, certain, possible, collided spanset.Set
	for _, series := range p.stored {
		live = spanset.AddAll(live, series.live)
	}
	// dmt cannot have counted two series that lost their distinguishing label.
	for _, series := range p.scraped {
		if len(spanset.Intersect(certain, series.certain)) > 0 {
			collided = spanset.AddAll(collided, spanset.Intersect(possible, series.possible))
		}
		certain, possible = spanset.AddAll(certain, series.certain), spanset.AddAll(possible, series.possible)
	}
	s.upstream = spanset.AddAll(s.upstream, possible)
	live = spanset.Subtract(live, collided)
	var interval int64
	for _, series := range p.scraped {
		s.findMissing(series, live, first)
		if n := len(series.possible); n == 0 || series.possible[n-1].To == window.MaxTime {
			interval = max(interval, series.job.intervalSeconds)
		}
		series.labels.Range(func(l labels.Label) {
			if len(p.stored) > 0 && l.Name != NodeLabel && s.external[l.Name] == "" && !p.stored[0].labels.Has(l.Name) {
				s.dropped[l.Name] = true
			}
		})
	}
	for _, series := range p.stored {
		if node := series.labels.Get(NodeLabel); interval > s.intervalByNode[node] {
			s.intervalByNode[node] = interval
		}
		// The upstream lacks the series if it lacks the whole job, or if that lasts longer than a step.
		long := slices.DeleteFunc(spanset.Subtract(series.live, certain), func(rest window.Span) bool {
			return min(rest.To, s.until)-rest.From <= s.stepSeconds+maxIntervalSeconds
		})
		j := s.jobOf(p)
		own := spanset.AddAll(spanset.Subtract(long, j.present), spanset.Intersect(series.live, j.absent))
		s.addOwn(series.labels, slices.DeleteFunc(own, func(span window.Span) bool { return span.Seconds() <= livenessSlackSeconds }))
	}
}

// findMissing records the times at which dmt lacks a series of the upstream.
func (s *surveyor) findMissing(series *scrapedSeries, live spanset.Set, first int64) {
	excluded := s.excludedTime(series.labels)
	s.excluded.add(series.labels, spanset.Intersect(excluded, series.possible))
	var missing spanset.Set
	for _, gap := range spanset.Subtract(spanset.Subtract(series.possible, live), excluded) {
		withoutJob := spanset.Subtract(spanset.Add(nil, window.Span{From: gap.From, To: min(gap.To, s.until)}), series.job.received)
		if spanset.Overlaps(series.certain, gap) || gap.From < first || spanset.Seconds(withoutJob) > s.marginSeconds() {
			// The scrape that ends a gap is a baseline, or has the values of the whole gap.
			missing = spanset.Add(missing, window.Span{From: gap.From, To: min(gap.To+1, window.MaxTime)})
		}
	}
	s.missing.add(series.labels, missing)
}

// findAddedLabels records the labels that only dmt's copies of the upstream's series have.
func (s *surveyor) findAddedLabels(received []storedSeries) {
	for _, name := range s.storedNames {
		name = strings.TrimPrefix(name, window.ResourcePrefix)
		if len(received) == 0 || slices.Contains(s.sharedNames, name) || name == instanceLabel || name == s.cache.rules.NodeLabel {
			continue
		}
		value := received[0].labels.Get(name)
		if slices.ContainsFunc(received, func(series storedSeries) bool { return series.labels.Get(name) != value }) {
			s.varying[name] = true
		} else if value != "" {
			s.external[name] = value
		}
	}
}

// exclusion is a delete, a quarantine or a release.
type exclusion struct {
	storage.Quarantine
	labels     map[string]string  // of a single metric; nil for an open selector
	conditions []window.Condition // of an open selector
	nodes      window.NodeMatcher
}

func compileExclusions(list []storage.Quarantine) (compiled []exclusion, err error) {
	for _, q := range list {
		x := exclusion{Quarantine: q}
		if x.nodes, err = window.CompileNodes(q.Nodes); err != nil {
			return nil, err
		}
		sel, err := window.ParseSelector(q.Metric)
		if err != nil {
			return nil, err
		}
		x.conditions = sel.Conditions()
		if metric, ok := sel.Metric(); ok {
			x.labels = make(map[string]string)
			for _, l := range metric.Labels() {
				x.labels[strings.TrimPrefix(l.Name, window.ResourcePrefix)] = l.Value
			}
		}
		compiled = append(compiled, x)
	}
	return compiled, nil
}

// excludedTime returns the time in which dmt's copy of an upstream series is deleted or quarantined.
func (s *surveyor) excludedTime(l labels.Labels) (set spanset.Set) {
	fails := func(c window.Condition) bool {
		name := strings.TrimPrefix(c.Label(), window.ResourcePrefix)
		return slices.Contains(s.sharedNames, name) && !c.Match(l.Get(name))
	}
	for _, x := range s.exclusions {
		differs := func(name string) bool {
			value, ok := x.labels[name]
			isFree := name == NodeLabel || x.labels == nil || !ok && slices.Contains(s.storedNames, window.ResourcePrefix+name)
			return !isFree && value != l.Get(name)
		}
		switch {
		case !x.nodes.Match(nodeOf(l)) || slices.ContainsFunc(s.sharedNames, differs) || slices.ContainsFunc(x.conditions, fails):
		case x.Release:
			set = spanset.Subtract(set, spanset.Set{x.Span})
		default:
			set = spanset.Add(set, x.Span)
		}
	}
	return set
}
