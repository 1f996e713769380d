package promapi

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/promql"
)

const (
	warningsMetric = reservedPrefix + "warnings"

	// maxProbeSeries and maxProbeTextBytes limit the series of all records together, and their names and
	// labels. A probe is held in memory until it is complete, so larger values cost memory.
	maxProbeSeries    = 100_000
	maxProbeTextBytes = 32 << 20

	// These estimate the memory of a response: the structures of a series and of a label, and the copies
	// of their text in a label set, its key and the growing buffer.
	seriesBytes, labelBytes, textCopies = 300, 120, 4
)

// exposition collects the results of a probe, and encodes them as gauges. They have no timestamps, so
// that Prometheus marks a series stale as soon as a scrape lacks it.
type exposition struct {
	format expfmt.Format
	memory *querymem.Account

	families                        []*family // in the order of the records
	numSeries, numLabels, textBytes int
}

// family holds the results of all records with one name.
type family struct {
	name        string
	metrics     []*dto.Metric
	hasLabelSet map[string]bool
	promql.Notes
}

func newExposition(format expfmt.Format, memory *querymem.Account) *exposition {
	return &exposition{format: format, memory: memory}
}

// add adds the results of a record. It rejects a duplicate series, which Prometheus would drop without
// failing the scrape.
func (e *exposition) add(name string, samples prom.Vector, warnings []string) error {
	i := slices.IndexFunc(e.families, func(f *family) bool { return f.name == name })
	if i < 0 {
		i = len(e.families)
		e.families = append(e.families, &family{name: name, hasLabelSet: make(map[string]bool)})
	}
	f := e.families[i]
	f.Merge(promql.Notes{Warnings: warnings})

	scheme := e.format.ToEscapingScheme()
	for _, s := range samples {
		set, err := exposedLabels(s.Metric, scheme)
		if err != nil {
			return err
		}

		key := string(set.Bytes(nil))
		if f.hasLabelSet[key] {
			return unrecordableError("several results have the labels %.200s: aggregate them, or tell them apart with label_replace", set)
		}
		if err := e.chargeSeries(set.Len(), len(name)+len(key)); err != nil {
			return err
		}
		f.hasLabelSet[key] = true
		f.metrics = append(f.metrics, newGauge(set, s.F))
	}
	return nil
}

// chargeSeries counts a series towards the limits of the probe, and the memory budget of queries.
func (e *exposition) chargeSeries(numLabels, textBytes int) error {
	e.numSeries++
	e.numLabels += numLabels
	e.textBytes += textBytes

	const advice = "aggregate with sum by (..), or divide the records among several jobs"
	switch {
	case e.numSeries > maxProbeSeries:
		return unrecordableError("the probe has more than %d series: %s", maxProbeSeries, advice)
	case e.textBytes > maxProbeTextBytes:
		return unrecordableError("the probe has more than %d MiB of names and labels: %s", maxProbeTextBytes>>20, advice)
	}
	return e.memory.Need(querymem.List, 1, e.numSeries*seriesBytes+e.numLabels*labelBytes+e.textBytes*textCopies)
}

// exposedLabels returns a result's labels as the scraper will store them: without the metric name and
// empty values, and with escaped names. Different results may thereby get equal labels.
func exposedLabels(result labels.Labels, scheme model.EscapingScheme) (labels.Labels, error) {
	builder := labels.NewScratchBuilder(result.Len())
	err := result.Validate(func(l labels.Label) error {
		if !utf8.ValidString(l.Value) {
			return unrecordableError("the value of the label %.200q is not valid UTF-8", l.Name)
		}
		if l.Name == model.MetricNameLabel || l.Value == "" {
			return nil
		}

		if !model.LegacyValidation.IsValidLabelName(l.Name) {
			// The encoder neither escapes nor quotes a colon, which only metric names may have.
			l.Name = model.EscapeName(strings.ReplaceAll(l.Name, ":", "_"), scheme)
		}
		builder.Add(l.Name, l.Value)
		return nil
	})
	if err != nil {
		return labels.EmptyLabels(), err
	}

	builder.Sort()
	set := builder.Labels()
	if name, ok := set.HasDuplicateLabelNames(); ok {
		return set, unrecordableError("several labels are escaped as %.200s: remove one with sum without (..)", name)
	}
	return set, nil
}

func newGauge(set labels.Labels, value float64) *dto.Metric {
	m := &dto.Metric{Gauge: &dto.Gauge{Value: &value}}
	set.Range(func(l labels.Label) {
		m.Label = append(m.Label, &dto.LabelPair{Name: &l.Name, Value: &l.Value})
	})
	return m
}

// encode returns the results, followed by the number of warnings for each name.
func (e *exposition) encode() ([]byte, error) {
	var body bytes.Buffer
	encoder := expfmt.NewEncoder(&body, e.format)
	counts := &dto.MetricFamily{
		Name: new(warningsMetric), Type: dto.MetricType_GAUGE.Enum(),
		Help: new("Warnings of the expressions of a record. The text format has them as comments."),
	}

	for _, f := range e.families {
		counts.Metric = append(counts.Metric, newGauge(labels.FromStrings("record", f.name), float64(len(f.Warnings))))
		if len(f.metrics) == 0 {
			continue
		}

		results := &dto.MetricFamily{
			Name: &f.name, Type: dto.MetricType_GAUGE.Enum(),
			Help:   new("Result of a PromQL expression in dmt."),
			Metric: f.metrics,
		}
		if err := encoder.Encode(results); err != nil {
			return nil, fmt.Errorf("encode %s: %w", f.name, err)
		}
	}
	if err := encoder.Encode(counts); err != nil {
		return nil, fmt.Errorf("encode %s: %w", warningsMetric, err)
	}

	// Warnings name times and nodes, so as label values they would create series without end.
	if e.format.FormatType() == expfmt.TypeTextPlain {
		for _, f := range e.families {
			for _, warning := range f.Warnings {
				fmt.Fprintf(&body, "# warning for %s: %s\n", f.name, strings.Map(controlToSpace, warning))
			}
		}
	}
	return body.Bytes(), nil
}

func controlToSpace(r rune) rune {
	if unicode.IsControl(r) {
		return ' '
	}
	return r
}
