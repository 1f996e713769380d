package promql

import (
	"slices"
	"strings"

	"github.com/prometheus/otlptranslator"

	"github.com/distributed-median-tracker/dmt/storage"
)

// maxUnitWords limits the words in a unit suffix; bytes_per_second has three. Resolving a name
// takes one lookup for each possible suffix length.
const maxUnitWords = 4

// NameWithUnit returns the name that Prometheus gives an OpenTelemetry histogram, such as
// latency_seconds for latency with the unit s. It returns "" if that adds no suffix.
func NameWithUnit(name, unit string) string {
	if unit == "" {
		return ""
	}
	namer := otlptranslator.MetricNamer{WithMetricSuffixes: true}
	metric := otlptranslator.Metric{Name: name, Type: otlptranslator.MetricTypeExponentialHistogram}
	// Use the translator only to find the unit suffix, by translating the name with and without the
	// unit. Its full result is unsuitable, because it also collapses repeated underscores, and the
	// stored name could then not be found.
	plain, err := namer.Build(metric)
	if err != nil {
		return ""
	}
	metric.Unit = unit
	full, err := namer.Build(metric)
	suffix := strings.TrimPrefix(full, plain)
	if err != nil || suffix == "" || strings.Count(suffix, "_") > maxUnitWords {
		return ""
	}
	return name + suffix
}

// UnitName returns Prometheus' name for a unit, such as seconds, or "".
func UnitName(unit string) string {
	return new(otlptranslator.UnitNamer).Build(unit)
}

// resolvedName is the stored metric that a metric name in an expression refers to.
type resolvedName struct {
	name          string   // stored metric name; empty if there is no such metric
	classicSuffix string   // "_bucket", "_count", "_sum" or ""
	units         []string // units that the name's suffix, such as _seconds, stands for; nil means any unit
}

var resultKindBySuffix = map[string]resultKind{"_bucket": kindDistribution, "_count": kindCount, "_sum": kindSum}

// nameCandidates returns the name itself and, if it ends in _bucket, _count or _sum, the name
// without that suffix.
func nameCandidates(name string) []resolvedName {
	forms := []resolvedName{{name: name}}
	for suffix := range resultKindBySuffix {
		if base, ok := strings.CutSuffix(name, suffix); ok {
			forms = append(forms, resolvedName{name: base, classicSuffix: suffix})
		}
	}
	return forms
}

// trimUnitSuffixes returns the names that result from removing a possible unit suffix. For a_b_c,
// these are a_b and a, in that order.
func trimUnitSuffixes(name string) (names []string) {
	for range maxUnitWords {
		end := strings.LastIndexByte(name, '_')
		if end <= 0 {
			break
		}
		name = name[:end]
		names = append(names, name)
	}
	return names
}

// candidateStoredNames returns all stored names that a metric name in PromQL may refer to.
func candidateStoredNames(name string) (names []string) {
	for _, form := range nameCandidates(name) {
		names = append(append(names, form.name), trimUnitSuffixes(form.name)...)
	}
	return names
}

// resolveName finds the stored metric that a selector refers to. It leaves s unresolved unless
// exactly one metric matches.
func (v *evaluation) resolveName(s *resolvedSelector) (err error) {
	matchers := Selector{s.selector.LabelMatchers}
	s.nameAsWritten = exactMetricName(matchers.matchers)
	name := s.nameAsWritten
	if name == "" {
		found, err := v.matchNamePattern(matchers)
		if err != nil {
			return err
		}
		s.isAmbiguous = v.isAmbiguousMatch(found)
		if len(found) == 1 && !s.isAmbiguous {
			name, s.nameAsWritten = found[0], found[0]
		}
	}
	if name != "" && matchers.matchesName(name) {
		s.resolvedName, err = v.lookupMetric(name)
	}
	return err
}

// isAmbiguousMatch reports whether a name pattern with these matches may select several metrics. An upstream
// Prometheus may always have further matches.
func (v *evaluation) isAmbiguousMatch(found []string) bool {
	return len(found) > 1 || len(found) == 1 && v.Upstream != nil
}

// matchNamePattern returns the names that a selector without an exact name matches. It waits for a delete or
// quarantine of one of them, unless the others already make the selector ambiguous.
func (v *evaluation) matchNamePattern(s Selector) ([]string, error) {
	list := func(awaits storage.AwaitFunc) (found []string, _ error) {
		all, err := v.Source.Names(v.ctx, storage.Filter{Awaits: awaits})
		for stored := range all {
			found = append(found, s.MatchNames(stored)...)
		}
		return found, err
	}

	hasOmitted := false
	found, err := list(func(n storage.NameInRemoval) bool {
		hasOmitted = hasOmitted || s.MayMatchRemoval(n)
		return false
	})
	if err != nil || !hasOmitted || v.isAmbiguousMatch(found) {
		return found, err
	}
	return list(s.MayMatchRemoval)
}

// lookupMetric returns the stored metric that name refers to. An exact match takes precedence over
// a match with a unit suffix. If both exist, a warning names the metric that was not chosen.
func (v *evaluation) lookupMetric(name string) (resolvedName, error) {
	units, err := v.listCandidates(name)
	if err != nil {
		return resolvedName{}, err
	}
	forms := nameCandidates(name)
	var found []resolvedName
	for _, t := range forms {
		if _, ok := units[t.name]; ok {
			found = append(found, t)
			break
		}
	}
	for _, form := range forms {
		for _, stored := range trimUnitSuffixes(form.name) {
			named := slices.DeleteFunc(slices.Clone(units[stored]), func(unit string) bool { return NameWithUnit(stored, unit) != form.name })
			if len(named) > 0 {
				found = append(found, resolvedName{name: stored, classicSuffix: form.classicSuffix, units: named})
			}
		}
	}
	if len(found) == 0 {
		return resolvedName{}, nil
	}
	for _, hidden := range found[1:] {
		if hidden.name != found[0].name {
			v.Warn("%s is ambiguous: the result uses the metric %s; for the other one, write %s%s{unit=%q}",
				name, found[0].name, hidden.name, hidden.classicSuffix, hidden.units[0])
		}
	}
	return found[0], nil
}

// listCandidates returns the stored names that a name may refer to, with their units. It waits for a delete or
// quarantine of a candidate only if lookupMetric could choose that one, or warn of it.
func (v *evaluation) listCandidates(name string) (map[string][]string, error) {
	forms := nameCandidates(name)
	candidates := storage.Filter{Names: candidateStoredNames(name)}

	// If x_count is a metric of its own, it hides x. So wait for x only once x_count has not been found. But
	// sourceWithExclusions would take the omission of x for a reason to list a deleted x_count.
	base := forms[len(forms)-1].name
	awaitsBase := v.Coverage != nil
	hasOmittedBase := false

	candidates.Awaits = func(n storage.NameInRemoval) bool {
		isFormWithUnit := func(unit string) bool {
			return slices.ContainsFunc(forms, func(form resolvedName) bool { return form.name == NameWithUnit(n.Name, unit) })
		}
		if n.Name == name || n.Name == base && awaitsBase || slices.ContainsFunc(n.Units, isFormWithUnit) {
			return true
		}

		hasOmittedBase = hasOmittedBase || n.Name == base
		return false
	}

	units, err := v.Source.Names(v.ctx, candidates)
	if _, isStored := units[name]; err != nil || isStored || !hasOmittedBase {
		return units, err
	}

	awaitsBase = true
	return v.Source.Names(v.ctx, candidates)
}
