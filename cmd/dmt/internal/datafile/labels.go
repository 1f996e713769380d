package datafile

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/distributed-median-tracker/dmt/internal/shell"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxLabelSets bounds the metrics that one file creates. A column of request IDs would
// otherwise use up the cluster's limit of metrics.
const maxLabelSets = 10_000

var errTooManyLabelSets = fmt.Errorf("the label columns have more than %d combinations of values: leave out the --label-column that has IDs or full URLs", maxLabelSets)

// labelColumn is a column whose cells become the values of a label.
type labelColumn struct {
	label  string
	ref    string // the column, as a flag names it
	column int    // -1 below a header that lacks it
	filled bool   // a row had a value for it
}

var (
	labelName    = regexp.MustCompile(`^[a-zA-Z_][a-zA-Z0-9_]*$`)
	notLabelName = regexp.MustCompile(`[ -/:-@\[-^{-~]+`)
)

// cutLabel splits [LABEL=]COLUMN.
func cutLabel(text string) (label, column string) {
	if label, column, ok := strings.Cut(text, "="); ok && labelName.MatchString(label) {
		return label, column
	}
	return "", text
}

// findLabels resolves the values of --label-column. Without LABEL=, the label is the name of
// the column or the last part of a nested key, with _ for punctuation.
func findLabels(flags, header []string) (labels []labelColumn, err error) {
	for _, text := range flags {
		label, name := cutLabel(text)
		column, err := findColumn(header, name, "--label-column")
		if err != nil {
			return nil, err
		}
		ref := columnRef(header, column)
		if label == "" {
			label = strings.Trim(notLabelName.ReplaceAllString(leafName(header[column]), "_"), "_")
		}
		if !labelName.MatchString(label) || slices.ContainsFunc(labels, func(l labelColumn) bool { return l.label == label }) {
			return nil, fmt.Errorf("the column %.80q needs a label name of its own: say --label-column %s", ref, shell.Quote("NAME="+ref))
		}
		labels = append(labels, labelColumn{label: label, ref: ref, column: column})
	}
	return labels, nil
}

// labeller builds the metric of each row.
type labeller struct {
	columns []labelColumn
	metric  window.Metric
	metrics map[string]string // by the cells of the label columns
	key     []byte
}

func newLabeller(f *form) (*labeller, error) {
	columns, err := findLabels(f.options.LabelColumns, namesOrBlanks(f.names, f.fields))
	if err != nil || columns == nil {
		return &labeller{}, err
	}
	metric, err := window.ParseMetric(f.options.Metric)
	if err != nil {
		return nil, errors.New("--label-column needs --metric")
	}
	labels := metric.Labels()
	for _, c := range columns {
		if c.column == f.value {
			return nil, fmt.Errorf("--label-column: %s has the values", f.describe(c.column))
		}
		labels = append(labels, window.Label{Name: c.label, Value: "x"})
	}
	if _, err := window.NewMetric(metric.Name(), labels...); err != nil {
		return nil, fmt.Errorf("--label-column: %w", err)
	}
	return &labeller{columns: columns, metric: metric, metrics: map[string]string{}}, nil
}

// rebind finds the columns again below another header.
func (l *labeller) rebind(header []string) {
	for i := range l.columns {
		l.columns[i].column, _ = findColumn(header, l.columns[i].ref, "") // a missing column is empty
	}
}

// metricOf returns the metric of a row, or "" if there are no label columns. An empty cell
// gives no label, as in Prometheus.
func (l *labeller) metricOf(cells []string) (string, error) {
	if l.columns == nil {
		return "", nil
	}
	l.key = l.key[:0]
	for _, c := range l.columns {
		if c.column >= 0 {
			l.key = append(l.key, strings.TrimSpace(cells[c.column])...)
		}
		l.key = append(l.key, 0xff) // not in valid UTF-8
	}
	if metric, ok := l.metrics[string(l.key)]; ok {
		return metric, nil
	}
	labels := l.metric.Labels()
	for i, c := range l.columns {
		if c.column < 0 {
			continue
		}
		value, err := cleanText(cells[c.column])
		if err == nil && (len(value) > window.MaxLabelValueBytes || strings.ContainsFunc(value, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) })) {
			err = fmt.Errorf("%.40q is longer than %d bytes or not printable", value, window.MaxLabelValueBytes)
		}
		if err != nil {
			return "", fmt.Errorf("label %s: %w", c.label, err)
		}
		if value != "" {
			labels, l.columns[i].filled = append(labels, window.Label{Name: c.label, Value: value}), true
		}
	}
	metric, err := window.NewMetric(l.metric.Name(), labels...)
	if err != nil {
		return "", err
	}
	// NewMetric shortens values to fit, which would merge different ones.
	if slices.ContainsFunc(metric.Labels(), func(got window.Label) bool { return !slices.Contains(labels, got) }) {
		return "", fmt.Errorf("the labels are longer than %d bytes together", window.MaxMetricBytes)
	}
	if len(l.metrics) == maxLabelSets {
		return "", errTooManyLabelSets
	}
	l.metrics[string(l.key)] = string(metric)
	return string(metric), nil
}
