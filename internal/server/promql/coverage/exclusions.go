package coverage

import (
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// exclusion is a delete, a quarantine or a release.
type exclusion struct {
	storage.Quarantine
	labels     map[string]string  // of a single metric; nil for an open selector
	conditions []window.Condition // of an open selector
	nodes      window.NodeMatcher
}

// keys returns texts of which each series that x selects has one: its node, a value of a shared label, or "".
func (x *exclusion) keys(sel window.Selector, sharedNames []string) []string {
	if ids, isExact := x.nodes.Exact(); isExact {
		return ids
	}

	key := ""
	for _, c := range sel.Open().Conditions() {
		name := strings.TrimPrefix(c.Label(), window.ResourcePrefix)
		if value, ok := c.Equals(); ok && len(value) > len(key) && name != NodeLabel && slices.Contains(sharedNames, name) {
			key = value
		}
	}
	return []string{key}
}

// readExclusions sets s.exclusions, given the result of Store.Exclusions. The upstream's series must have been read,
// because they reveal the names in a delete.
func (s *surveyor) readExclusions(latest []storage.Ruling, span window.Span) error {
	if len(latest) == 0 {
		return nil
	}

	// A member of 0.11.0 lists all its deletes there.
	var list []storage.Quarantine
	filter := storage.DeleteFilter{Texts: s.scrapedTexts(), IgnoresOtherLabels: true}
	for _, r := range latest {
		if r.HasHashes() {
			filter.Add(r.Hide())
		} else {
			list = append(list, r.Quarantine)
		}
	}
	if err := s.cache.store.EachDelete(s.cache.ctx, s.Stored, span, filter.Add); err != nil {
		return err
	}
	for _, d := range filter.Reveal() {
		list = append(list, storage.Quarantine{Deletion: d.Deletion})
	}

	s.exclusions = nil
	s.exclusionsByKey = make(map[string][]int)
	for i, q := range list {
		nodes, err := window.CompileNodes(q.Nodes)
		if err != nil {
			return err
		}
		sel, err := match.ParseStored(q.Metric)
		if err != nil {
			return err
		}

		x := exclusion{
			Quarantine: q,
			conditions: sel.Conditions(),
			nodes:      nodes,
		}
		if metric, ok := sel.Metric(); ok {
			x.labels = make(map[string]string)
			for _, l := range metric.Labels() {
				name := strings.TrimPrefix(l.Name, window.ResourcePrefix)
				x.labels[name] = l.Value
			}
		}
		s.exclusions = append(s.exclusions, x)
		for _, key := range x.keys(sel, s.sharedNames) {
			s.exclusionsByKey[key] = append(s.exclusionsByKey[key], i)
		}
	}
	return nil
}

// scrapedTexts returns the label names, label values and nodes of the upstream's series.
func (s *surveyor) scrapedTexts() erasure.Dictionary {
	texts := make(erasure.Dictionary)
	for _, series := range s.scraped {
		texts.Add(nodeOf(series.labels))
		series.labels.Range(func(l labels.Label) { texts.Add(l.Name, l.Value) })
	}
	return texts
}

// excludedTime returns the time in which dmt's copy of an upstream series is deleted or quarantined.
func (s *surveyor) excludedTime(l labels.Labels) (set spanset.Set) {
	fails := func(c window.Condition) bool {
		name := strings.TrimPrefix(c.Label(), window.ResourcePrefix)
		return slices.Contains(s.sharedNames, name) && !c.Match(l.Get(name))
	}

	candidates := slices.Concat(s.exclusionsByKey[""], s.exclusionsByKey[nodeOf(l)])
	l.Range(func(label labels.Label) { candidates = append(candidates, s.exclusionsByKey[label.Value]...) })
	slices.Sort(candidates) // the order of quarantines and releases matters

	for _, i := range candidates {
		x := &s.exclusions[i]
		differs := func(name string) bool {
			if name == NodeLabel || x.labels == nil {
				return false
			}
			value, ok := x.labels[name]
			if !ok && slices.Contains(s.storedNames, window.ResourcePrefix+name) {
				return false // a resource label that the metric does not name may have any value
			}
			return value != l.Get(name)
		}
		applies := x.nodes.Match(nodeOf(l)) &&
			!slices.ContainsFunc(s.sharedNames, differs) &&
			!slices.ContainsFunc(x.conditions, fails)
		if !applies {
			continue
		}

		if x.Release {
			set = spanset.Subtract(set, spanset.Set{x.Span})
		} else {
			set = spanset.Add(set, x.Span)
		}
	}
	return set
}
