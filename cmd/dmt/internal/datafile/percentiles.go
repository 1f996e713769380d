package datafile

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
)

// A table of percentiles, running totals or statistics describes a distribution, but its rows are
// not the values. Loading them would give wrong quantiles. Measurements can look like such a
// table too, so a flag can confirm them. DESIGN.md lists the rules.

const (
	// minSummaryRows is the least number of rows from which such a table is recognised. With fewer,
	// ordinary rows would often ascend by chance.
	minSummaryRows = 3

	// minRisingCounts is the same for counts whose only sign is that they rise.
	minRisingCounts = 6

	// maxShareError is how far a stated percentile may lie from the share of the rows up to it. A
	// smaller value would reject rounded ranks, and a larger one would admit distorted quantiles.
	maxShareError = 0.02

	differencesAdvice = "load the raw values, or subtract from each total the one before it, and name these differences with --count-column"
)

var (
	hdrHeaderPattern = lazy.Regexp(`(?im)(?:^|\r)\W*value\W+(?:percentile|quantile).{0,60}1/\(1-(?:percentile|quantile)\)\W*?(?:$|\r)`)

	// These match column names in the form that canonicalName returns.
	percentileNamePattern = lazy.Regexp(`^(percentiles?|quantiles?|pctl|pctile|perzentil|quantil|pct|percent|percentage|p|q|e?cdf)$`)
	totalNamePattern      = lazy.Regexp(`^(cum|cumul|cumulative|cumulated|running)(count|counts|total|n|freq|frequency|samples|requests|pct|percent|percentage|share|probability)?$`)

	// statisticPattern matches the cells that name a statistic, as those of pandas' describe do.
	statisticPattern = lazy.Regexp(`(?i)^(count|sum|mean|avg|average|std|stdev|stddev|min|max|med|median|p\(?[\d.]+\)?|[\d.]+ ?%|\d+th)$`)

	// usualShares are the percentiles that reports list.
	usualShares = []float64{0.5, 0.75, 0.9, 0.95, 0.99, 0.999, 0.9999}
)

// checkHdrHistogram returns an error if the sample has HdrHistogram's table of percentiles. It needs
// no columns, because tools such as wrk2 print the table within a report.
func checkHdrHistogram(sample []byte) error {
	if !hdrHeaderPattern().Match(sample[:min(len(sample), dialectSampleBytes)]) {
		return nil
	}
	return fmt.Errorf("file is a table of percentiles from HdrHistogram, so its rows are not measurements, and TotalCount is a running total: %s", differencesAdvice)
}

// summaryRow is a row of a table that may be a summary.
type summaryRow struct {
	cells        []string
	value, count float64
}

// checkSummaryTable raises a doubt if the rows may be a summary of the values.
// It examines the rows that share the time, the node and the labels of the first.
func (f *fileFormat) checkSummaryTable(data []sampleRow, labels []labelColumn) {
	if f.nodeByColumn != nil || f.accessLogColumns != nil || f.ignoresDoubts() || f.options.confirmsCounts {
		return
	}
	rows := f.collectFirstDistribution(data, labels)
	if len(rows) < minSummaryRows {
		return
	}

	for i := range f.fieldCount {
		if !f.hasRole(i, labels) {
			f.checkStatistics(rows, i)
			f.checkPercentiles(rows, i)
		}
	}
	f.checkRunningTotals(rows)
}

// collectFirstDistribution returns the valid rows with the time, the node and the labels of the
// first row. It returns none if there are kindSampleRows of them: the sample may then lack their end.
func (f *fileFormat) collectFirstDistribution(data []sampleRow, labels []labelColumn) (rows []summaryRow) {
	keys := append([]int{f.timeColumn, f.nodeColumn}, f.extraTimeColumns...)
	for _, l := range labels {
		keys = append(keys, l.columnIndex)
	}

	// Parsing changes the state of the parsers, on which warnings depend.
	trial := *f
	for _, r := range data {
		if len(rows) > 0 && slices.ContainsFunc(keys, func(i int) bool { return i >= 0 && r.cells[i] != rows[0].cells[i] }) {
			continue
		}
		value, err := trial.numberParser.parseValue(f.numberText(r.cells, f.valueColumn), f.unitConversionByColumn[f.valueColumn])
		count := uint64(1)
		if err == nil && f.countColumn >= 0 {
			count, err = trial.parseCount(r.cells[f.countColumn])
		}
		if err != nil {
			continue // the Reader reports this row
		}

		rows = append(rows, summaryRow{r.cells, value.Float64(), float64(count)})
		if len(rows) == kindSampleRows {
			return nil
		}
	}
	return rows
}

// checkStatistics raises a doubt if column i names a different statistic in each row. The rows may as well be the
// times of functions with these names, and are so if the values contradict the ranks.
func (f *fileFormat) checkStatistics(rows []summaryRow, i int) {
	var names []string
	var ranked []sharePoint
	hasWord := false
	for _, r := range rows {
		name := normaliseCell(r.cells[i])
		if name == "" {
			continue // pandas leaves the corner of its tables empty
		}
		if !statisticPattern().MatchString(name) || slices.Contains(names, name) {
			return
		}
		names = append(names, name)
		hasWord = hasWord || !isDigit(name[0])

		if share, ok := shareOfStatistic(name); ok {
			ranked = append(ranked, sharePoint{r, share})
		}
	}

	// Ranks such as p1, p2, p3 and modes such as min, med, max are ordinary data.
	hasName := func(want string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, want) })
	}
	decisive := []string{"mean", "avg", "average", "median", "50%", "p50", "p90", "p95", "p99", "p(90)", "p(95)"}
	if !hasWord || len(names) < minSummaryRows || len(names) > maxListedItems || !slices.ContainsFunc(decisive, hasName) {
		return
	}

	slices.SortFunc(ranked, func(a, b sharePoint) int { return cmp.Or(cmp.Compare(a.share, b.share), cmp.Compare(a.value, b.value)) })
	if slices.IsSortedFunc(ranked, func(a, b sharePoint) int { return cmp.Compare(a.value, b.value) }) {
		last := columnNameOrNumber(f.columnNames, i) + "=" + names[len(names)-1]
		f.doubtf("%s has %s, so the rows seem to be statistics, not measurements: load the raw values, or choose one row with --where %s; %s",
			f.describeColumn(i), quoteList(names), shell.Quote(last), f.adviseConfirmation())
	}
}

// adviseConfirmation names the flag which says that the rows are no summary.
func (f *fileFormat) adviseConfirmation() string {
	if f.countColumn < 0 {
		return "if each row is one value, add --count-column none"
	}
	return "if each row has its own count, use --count-column " + shell.Quote(ownCountsPrefix+columnNameOrNumber(f.columnNames, f.countColumn))
}

// shareOfStatistic returns the share of the values up to a statistic such as min, p99 or 75%. It
// returns false for one without a rank, such as mean.
func shareOfStatistic(name string) (float64, bool) {
	switch name = strings.ToLower(name); name {
	case "min":
		return 0, true
	case "med", "median":
		return 0.5, true
	case "max":
		return 1, true
	}

	percent, ok := parsePlainNumber(strings.Trim(name, "p() %th"))
	for ok && percent > 100 {
		percent /= 10 // as in p999
	}
	return percent / 100, ok
}

// findUsualShares returns those of usualShares that the points have.
func findUsualShares(points []sharePoint) []float64 {
	return slices.DeleteFunc(slices.Clone(usualShares), func(share float64) bool {
		return !slices.ContainsFunc(points, func(p sharePoint) bool { return isAbout(p.share, share) })
	})
}

// areUsualPercentiles reports whether a result of findUsualShares is typical of a report.
func areUsualPercentiles(usual []float64) bool {
	return len(usual) > 2 && usual[len(usual)-1] >= 0.99 || len(usual) > 3
}

// checkPercentiles looks for percentiles or running totals in column i that contradict the weights
// of the rows. Raw values with their ranks, and counts beside their totals, do not.
func (f *fileFormat) checkPercentiles(rows []summaryRow, i int) {
	name := f.canonicalNameOf(i)
	isTotal := totalNamePattern().MatchString(name) || name == "totalcount"
	if !isTotal && name != "" && !percentileNamePattern().MatchString(name) {
		return
	}
	points := readShares(rows, i, isTotal)
	if len(points) < minSummaryRows || sharesMatchCounts(points) {
		return
	}

	// The less the name says, the more the numbers must: 50%, 60% and 75% could also be levels of load.
	usual := findUsualShares(points)
	isNamed := strings.Contains(name, "til")
	isLikely := areUsualPercentiles(usual)
	switch {
	case f.countColumn >= 0 && !isTotal && (isNamed && len(usual) > 1 || isLikely):
		f.doubtf("%s has percentiles that the counts in %s contradict, as running totals do: %s; %s",
			f.describeColumn(i), f.describeColumn(f.countColumn), differencesAdvice, f.adviseConfirmation())
	case f.countColumn < 0 && (isNamed || isLikely || isTotal):
		f.doubtf("%s has percentiles or running totals, so the rows seem not to be measurements: load the raw values, or name the number "+
			"of values in each row with --count-column; %s", f.describeColumn(i), f.adviseConfirmation())
	}
}

func (l *columnLayout) canonicalNameOf(i int) string {
	if l.columnNames == nil {
		return ""
	}
	return canonicalName(lastKeyPathPart(l.columnNames[i]))
}

// sharePoint is a row with the share of the values that the file states up to it, from 0 to 1.
type sharePoint struct {
	summaryRow
	share float64
}

// readShares returns the rows in ascending order with their shares from column i, or nil if the
// shares do not rise with the values.
func readShares(rows []summaryRow, i int, isTotal bool) (points []sharePoint) {
	byShare := func(a, b sharePoint) int { return cmp.Compare(a.share, b.share) }
	for _, r := range rows {
		text := strings.TrimSpace(strings.TrimSuffix(normaliseCell(r.cells[i]), "%"))
		share, ok := parsePlainNumber(strings.Replace(text, ",", ".", 1))
		if !ok || share < 0 {
			return nil
		}
		if len(points) > 0 && share == points[0].share && share < points[len(points)-1].share && slices.IsSortedFunc(points, byShare) {
			break // another table begins
		}
		points = append(points, sharePoint{r, share})
	}

	slices.SortFunc(points, func(a, b sharePoint) int { return cmp.Or(cmp.Compare(a.value, b.value), byShare(a, b)) })
	highest := points[len(points)-1].share
	if !slices.IsSortedFunc(points, byShare) || highest == points[0].share || highest > 100 && !isTotal {
		return nil
	}

	whole := 1.0
	switch {
	case isTotal:
		whole = highest
	case highest > 1:
		whole = 100
	}
	for n := range points {
		points[n].share /= whole
	}
	return points
}

// sharesMatchCounts reports whether each stated share is about that which the counts give its value.
// Equal steps also match, since an excerpt of ranked values has them.
func sharesMatchCounts(points []sharePoint) bool {
	total := 0.0
	for _, p := range points {
		total += p.count
	}

	match, below := true, 0.0
	for start := 0; start < len(points); {
		end, through := start, below
		for end < len(points) && points[end].value == points[start].value {
			through += points[end].count
			end++
		}
		match = match && points[start].share >= below/total-maxShareError && points[end-1].share <= through/total+maxShareError
		start, below = end, through
	}

	step := (points[len(points)-1].share - points[0].share) / float64(len(points)-1)
	isEven := true
	for n, p := range points {
		isEven = isEven && p.count == points[0].count && math.Abs(p.share-points[0].share-float64(n)*step) <= step/10
	}
	return match || isEven
}

// checkRunningTotals looks for counts that never fall while the values rise.
func (f *fileFormat) checkRunningTotals(rows []summaryRow) {
	if f.countColumn < 0 {
		return
	}
	slices.SortStableFunc(rows, func(a, b summaryRow) int { return cmp.Compare(a.value, b.value) })
	rises := 0
	for n := 1; n < len(rows); n++ {
		if rows[n].count < rows[n-1].count {
			return
		}
		if rows[n].count > rows[n-1].count {
			rises++
		}
	}

	// Prometheus calls the upper bound of a cumulative bucket "le".
	name := f.canonicalNameOf(f.countColumn)
	isNamed := totalNamePattern().MatchString(name) || name == "totalcount" || f.canonicalNameOf(f.valueColumn) == "le"
	if rises+1 >= minRisingCounts || rises > 0 && isNamed {
		f.doubtf("the counts in %s never fall as the values rise, so they seem to be running totals: %s; %s",
			f.describeColumn(f.countColumn), differencesAdvice, f.adviseConfirmation())
	}
}
