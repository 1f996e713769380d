package promql

import (
	"regexp"
	"slices"
	"strings"

	"github.com/prometheus/otlptranslator"

	"github.com/distributed-median-tracker/dmt/window"
)

// maxUnitWords bounds the words of a unit suffix; bytes_per_second has three. A name is
// resolved by one lookup for each possible length.
const maxUnitWords = 4

// NameWithUnit returns the name that Prometheus gives an OpenTelemetry histogram, such as
// latency_seconds for latency with the unit s. It returns "" if that adds no suffix.
func NameWithUnit(m window.Metric) string {
	unit := m.Unit()
	if unit == "" {
		return ""
	}
	namer := otlptranslator.MetricNamer{WithMetricSuffixes: true}
	metric := otlptranslator.Metric{Name: m.Name(), Type: otlptranslator.MetricTypeExponentialHistogram}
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
	return m.Name() + suffix
}

// UnitName returns Prometheus' name for the unit of a metric, such as seconds, or "".
func UnitName(m window.Metric) string {
	return new(otlptranslator.UnitNamer).Build(m.Unit())
}

// target is one meaning of a name in an expression.
type target struct {
	name    string // as stored
	suffix  string // "", or a key of partOfSuffix
	metrics []MetricSpan
	units   []string // selected by a unit suffix; nil for all
}

var partOfSuffix = map[string]part{"_bucket": whole, "_count": count, "_sum": sum}

// unitMatcher returns the condition of a window.Selector that selects t.units.
func (t target) unitMatcher() string {
	if len(t.units) == 1 {
		return window.UnitLabel + `="` + escaper.Replace(t.units[0]) + `"`
	}
	patterns := make([]string, len(t.units))
	for i, unit := range t.units {
		patterns[i] = regexp.QuoteMeta(unit)
	}
	return window.UnitLabel + `=~"` + escaper.Replace(strings.Join(patterns, "|")) + `"`
}

// resolve returns the meaning of a name, which has no metrics if there is none. A stored
// name takes precedence over one with a unit suffix, and a warning names the hidden metric.
func (v *evaluation) resolve(name string) (target, error) {
	forms := []target{{name: name}}
	for suffix := range partOfSuffix {
		if base, ok := strings.CutSuffix(name, suffix); ok {
			forms = append(forms, target{name: base, suffix: suffix})
		}
	}
	var found []target
	for _, t := range forms {
		var err error
		if t.metrics, err = v.metricsOf(t.name, "*"); err != nil {
			return target{}, err
		}
		if len(t.metrics) > 0 {
			found = append(found, t)
			break
		}
	}
	for _, t := range forms {
		more, err := v.resolveUnitSuffix(t)
		if err != nil {
			return target{}, err
		}
		found = append(found, more...)
	}
	if len(found) == 0 {
		v.infos = note(v.infos, "there is no metric %s", name)
		return target{}, nil
	}
	for _, hidden := range found[1:] {
		if hidden.name != found[0].name {
			v.warnings = note(v.warnings, "%s is ambiguous: the result is of the metric %s; for the other one, write %s%s{unit=%q}",
				name, found[0].name, hidden.name, hidden.suffix, hidden.units[0])
		}
	}
	return found[0], nil
}

// resolveUnitSuffix returns the targets whose NameWithUnit is form.name, longest name first.
func (v *evaluation) resolveUnitSuffix(form target) ([]target, error) {
	var found []target
	name := form.name
	for range maxUnitWords {
		end := strings.LastIndexByte(name, '_')
		if end <= 0 {
			break
		}
		name = name[:end]
		candidates, err := v.metricsOf(name, window.UnitLabel+`!=""`)
		if err != nil {
			return nil, err
		}
		t := target{name: name, suffix: form.suffix}
		for _, c := range candidates {
			if unit := c.Metric.Unit(); slices.Contains(t.units, unit) {
				t.metrics = append(t.metrics, c)
			} else if NameWithUnit(c.Metric) == form.name {
				t.metrics, t.units = append(t.metrics, c), append(t.units, unit)
			}
		}
		if len(t.metrics) > 0 {
			found = append(found, t)
		}
	}
	return found, nil
}

// metricsOf lists the metrics that name{condition} selects. The caller must not modify
// the result.
func (v *evaluation) metricsOf(name, condition string) ([]MetricSpan, error) {
	text := name + "{" + condition + "}"
	if list, ok := v.metrics[text]; ok || !nameForm.MatchString(name) {
		return list, nil
	}
	sel, err := window.ParseSelector(text)
	if err != nil {
		return nil, err
	}
	list, err := v.source.Metrics(v.ctx, sel)
	if _, err = unknown(err); err == nil {
		v.metrics[text] = list
	}
	return list, err
}
