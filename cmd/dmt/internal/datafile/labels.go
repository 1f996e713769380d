package datafile

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/flagerr"
	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxLabelSets limits the number of metrics that one file can create. A label column of request IDs
// would otherwise exhaust the cluster's limit on metrics.
const maxLabelSets = 10_000

var errTooManyLabelSets = fmt.Errorf("the label columns have more than %d combinations of values: leave out the --label-column that has IDs or full URLs", maxLabelSets)

// labelColumn is a column whose cells become the values of a label.
type labelColumn struct {
	labelName          string
	columnNameOrNumber string // name or number by which a flag selects the column
	columnIndex        int    // column index, or -1 if the current header lacks the column
	hasNonEmptyCell    bool   // at least one row had a non-empty cell in this column
}

var (
	labelNamePattern        = lazy.Regexp(`^[a-zA-Z_][a-zA-Z0-9_]*$`)
	labelPunctuationPattern = lazy.Regexp(`[ -/:-@\[-^{-~]+`)
)

// hasLabelColumn reports whether column i is one of the labels.
func hasLabelColumn(labels []labelColumn, i int) bool {
	return slices.ContainsFunc(labels, func(l labelColumn) bool { return l.columnIndex == i })
}

// splitLabelFlag splits [LABEL=]COLUMN.
func splitLabelFlag(text string) (label, column string) {
	if label, column, ok := strings.Cut(text, "="); ok && labelNamePattern().MatchString(label) {
		return label, column
	}
	return "", text
}

// findLabelColumns resolves the values of --label-column. Without a LABEL= prefix, the label is
// named after the column or the last part of a nested key. Punctuation in the name becomes "_".
func findLabelColumns(flags, header []string) (labels []labelColumn, err error) {
	for _, text := range flags {
		label, name := splitLabelFlag(text)
		column, err := findColumn(header, name, "--label-column")
		if err != nil {
			return nil, err
		}
		ref := columnNameOrNumber(header, column)
		if label == "" {
			label = strings.Trim(labelPunctuationPattern().ReplaceAllString(lastKeyPathPart(header[column]), "_"), "_")
		}
		if !labelNamePattern().MatchString(label) || slices.ContainsFunc(labels, func(l labelColumn) bool { return l.labelName == label }) {
			return nil, fmt.Errorf("the column %.80q needs a valid, unique label name: use --label-column %s", ref, shell.Quote("NAME="+ref))
		}
		labels = append(labels, labelColumn{labelName: label, columnNameOrNumber: ref, columnIndex: column})
	}
	return labels, nil
}

// maxLabelLikeValues is the most values of a column that is suggested as a label. With more, columns of other
// measurements would be suggested too; with fewer, those of routes would be missed.
const maxLabelLikeValues = 50

// findUnusedColumns records the columns without a role that could be labels. Such a column has 2 to maxLabelLikeValues
// values in the sample, and at most one for every two rows. JSON objects and lists are no values.
func (f *fileFormat) findUnusedColumns(rows []sampleRow, labels []labelColumn) {
	// Other lines of a log, and repeated headers, would make constant columns vary.
	rows = slices.DeleteFunc(slices.Clone(rowsBeforeSecondHeader(rows, f.columnNames)), func(r sampleRow) bool {
		return f.valueColumn >= 0 && r.cells[f.valueColumn] == "" || slices.Equal(r.cells, f.columnNames)
	})
	limit := min(maxLabelLikeValues, len(rows)/2)

	for i := range f.fieldCount {
		if f.hasRole(i, labels) || i == f.unitColumn || f.nodeByColumn != nil && f.nodeByColumn[i] != "" {
			continue
		}

		var values []string
		for j := 0; j < len(rows) && len(values) <= limit; j++ {
			cell := strings.TrimSpace(rows[j].cells[i])
			isNested := f.delimiter == 0 && (strings.HasPrefix(cell, "{") || strings.HasPrefix(cell, "["))
			if !isNested && !slices.Contains(values, cell) {
				values = append(values, cell)
			}
		}
		if 2 <= len(values) && len(values) <= limit {
			f.unusedColumns = append(f.unusedColumns, f.quoteName(i))
		}
	}
}

// rowLabeller builds each row's metric from the base metric and the row's label columns.
type rowLabeller struct {
	columns       []labelColumn
	baseMetric    window.Metric
	metricByCells map[string]string // cache of built metrics, keyed by the joined cells of the label columns
	cacheKeyBuf   []byte
}

func newRowLabeller(f *fileFormat) (*rowLabeller, error) {
	columns, err := findLabelColumns(f.options.LabelColumns, headerOrEmptyNames(f.columnNames, f.fieldCount))
	if err != nil || columns == nil {
		return &rowLabeller{}, err
	}
	metric, err := window.ParseMetric(f.options.Metric)
	if err != nil {
		return nil, errors.New("--label-column needs --metric")
	}
	labels := metric.Labels()
	for _, c := range columns {
		if c.columnIndex == f.valueColumn {
			return nil, flagerr.Errorf("label-column", "%s holds the values and cannot also be a label", f.describeColumn(c.columnIndex))
		}
		labels = append(labels, window.Label{Name: c.labelName, Value: "x"})
	}
	if _, err := window.NewMetric(metric.Name(), labels...); err != nil {
		return nil, flagerr.Errorf("label-column", "%w", err)
	}
	return &rowLabeller{columns: columns, baseMetric: metric, metricByCells: map[string]string{}}, nil
}

// resolveColumns looks up the label columns again after the header has changed.
func (l *rowLabeller) resolveColumns(header []string) {
	for i := range l.columns {
		// a missing column gets index -1 and is treated as empty
		l.columns[i].columnIndex, _ = findColumn(header, l.columns[i].columnNameOrNumber, "")
	}
}

// metricForRow returns the metric of a row, or "" if there are no label columns. As in Prometheus,
// an empty value means that the label is absent.
func (l *rowLabeller) metricForRow(cells []string) (string, error) {
	if l.columns == nil {
		return "", nil
	}
	l.cacheKeyBuf = l.cacheKeyBuf[:0]
	for _, c := range l.columns {
		if c.columnIndex >= 0 {
			l.cacheKeyBuf = append(l.cacheKeyBuf, strings.TrimSpace(cells[c.columnIndex])...)
		}
		l.cacheKeyBuf = append(l.cacheKeyBuf, 0xff) // separator byte that cannot occur in valid UTF-8
	}
	if metric, ok := l.metricByCells[string(l.cacheKeyBuf)]; ok {
		return metric, nil
	}
	labels := l.baseMetric.Labels()
	for i, c := range l.columns {
		if c.columnIndex < 0 {
			continue
		}
		value, err := normaliseName(cells[c.columnIndex])
		if err == nil && (len(value) > window.MaxLabelValueBytes || strings.ContainsFunc(value, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) })) {
			err = fmt.Errorf("%.40q is longer than %d bytes or not printable", value, window.MaxLabelValueBytes)
		}
		if err != nil {
			return "", fmt.Errorf("label %s: %w", c.labelName, err)
		}
		if value != "" {
			labels, l.columns[i].hasNonEmptyCell = append(labels, window.Label{Name: c.labelName, Value: value}), true
		}
	}
	metric, err := window.NewMetric(l.baseMetric.Name(), labels...)
	if err != nil {
		return "", err
	}
	// NewMetric truncates label values that are too long, which would merge distinct label sets.
	if slices.ContainsFunc(metric.Labels(), func(got window.Label) bool { return !slices.Contains(labels, got) }) {
		return "", fmt.Errorf("the labels are longer than %d bytes together", window.MaxMetricBytes)
	}
	if len(l.metricByCells) == maxLabelSets {
		return "", errTooManyLabelSets
	}
	l.metricByCells[string(l.cacheKeyBuf)] = string(metric)
	return string(metric), nil
}
