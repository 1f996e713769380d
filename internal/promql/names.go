package promql

import (
	"slices"
	"strings"

	"github.com/prometheus/otlptranslator"

	"github.com/distributed-median-tracker/dmt/storage"
)

// maxUnitWords bounds the words of a unit suffix; bytes_per_second has three. A name is
// resolved by one lookup for each possible length.
const maxUnitWords = 4

// NameWithUnit returns the name that Prometheus gives an OpenTelemetry histogram, such as
// latency_seconds for latency with the unit s. It returns "" if that adds no suffix.
func NameWithUnit(name, unit string) string {
	if unit == "" {
		return ""
	}
	namer := otlptranslator.MetricNamer{WithMetricSuffixes: true}
	metric := otlptranslator.Metric{Name: name, Type: otlptranslator.MetricTypeExponentialHistogram}
	// The namer also collapses underscores. Take only its suffix, so that the stored name
	// is a prefix of the result and can be looked up.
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

// target is one meaning of a name in an expression.
type target struct {
	name   string   // as stored; empty if there is no such metric
	suffix string   // "", or a key of quantityOfSuffix
	units  []string // selected by a unit suffix; nil for all
}

var quantityOfSuffix = map[string]quantity{"_bucket": distribution, "_count": count, "_sum": sum}

// formsOf returns a name as it is, and without the suffix of a part if it has one.
func formsOf(name string) []target {
	forms := []target{{name: name}}
	for suffix := range quantityOfSuffix {
		if base, ok := strings.CutSuffix(name, suffix); ok {
			forms = append(forms, target{name: base, suffix: suffix})
		}
	}
	return forms
}

// withoutUnit returns the names of which name may be the NameWithUnit, longest first.
func withoutUnit(name string) (names []string) {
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

// storedNames returns the stored names that a name in PromQL may stand for.
func storedNames(name string) (names []string) {
	for _, form := range formsOf(name) {
		names = append(append(names, form.name), withoutUnit(form.name)...)
	}
	return names
}

// resolveName sets the target of a selection, unless dmt does not have exactly one such metric.
func (v *evaluation) resolveName(s *selection) (err error) {
	matchers := Selector{s.selector.LabelMatchers}
	s.written = exactName(matchers.matchers)
	name := s.written
	if name == "" {
		all, err := v.Source.Names(v.ctx, storage.Filter{})
		if err != nil {
			return err
		}
		var found []string
		for stored := range all {
			found = append(found, matchers.MatchNames(stored)...)
		}
		// The upstream may have further metrics that match.
		if s.ambiguous = len(found) > 1 || len(found) == 1 && v.Upstream != nil; len(found) == 1 && !s.ambiguous {
			name, s.written = found[0], found[0]
		}
	}
	if name != "" && matchers.matchesName(name) {
		s.target, err = v.resolve(name)
	}
	return err
}

// resolve returns the meaning of a name. A stored name takes precedence over one with a
// unit suffix, and a warning names the hidden metric.
func (v *evaluation) resolve(name string) (target, error) {
	units, err := v.Source.Names(v.ctx, storage.Filter{Names: storedNames(name)})
	if err != nil {
		return target{}, err
	}
	forms := formsOf(name)
	var found []target
	for _, t := range forms {
		if _, ok := units[t.name]; ok {
			found = append(found, t)
			break
		}
	}
	for _, form := range forms {
		for _, stored := range withoutUnit(form.name) {
			named := slices.DeleteFunc(slices.Clone(units[stored]), func(unit string) bool { return NameWithUnit(stored, unit) != form.name })
			if len(named) > 0 {
				found = append(found, target{name: stored, suffix: form.suffix, units: named})
			}
		}
	}
	if len(found) == 0 {
		return target{}, nil
	}
	for _, hidden := range found[1:] {
		if hidden.name != found[0].name {
			v.Warn("%s is ambiguous: the result is of the metric %s; for the other one, write %s%s{unit=%q}",
				name, found[0].name, hidden.name, hidden.suffix, hidden.units[0])
		}
	}
	return found[0], nil
}
