package datafile

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"

	"github.com/distributed-median-tracker/dmt/internal/shell"
)

// learn determines from the sample how times and numbers are written, and checks the
// encoding of the nodes. The majority decides, so that a single odd row costs only itself.
func (f *form) learn(rows []record) error {
	selected, _, err := f.bindRows()
	if err != nil {
		return err
	}
	var chosen []record
	data := make([]record, 0, len(rows))
	for _, r := range rows {
		if r.line >= f.first && f.fitRow(&r.cells) && (f.delimiter == 0 || !isCommentRow(r)) {
			if data = append(data, r); selected.conditions != nil && selected.wouldMatch(r.cells) {
				chosen = append(chosen, r)
			}
		}
	}
	if chosen == nil {
		chosen = data
	}
	if err := f.checkEncoding(data); err != nil {
		return err
	}
	if err := f.learnTimes(data); err != nil {
		return err
	}
	if f.unit = f.findUnitColumn(chosen); f.notes != nil && 0 < f.notes.unitColumn && f.notes.unitColumn <= f.fields && f.unit < 0 {
		f.unit = f.notes.unitColumn - 1
	}
	f.learnDecimal(data)
	return f.learnUnits(chosen)
}

// checkEncoding returns an error if the nodes have bytes beyond ASCII, and none is UTF-8.
func (f *form) checkEncoding(data []record) error {
	var nodes []record
	for _, node := range f.nodes {
		nodes = append(nodes, record{text: node})
	}
	for _, r := range data {
		if f.node >= 0 && !isASCII(r.cells[f.node]) {
			nodes = append(nodes, record{line: r.line, text: r.cells[f.node]})
		}
	}
	nodes = slices.DeleteFunc(nodes, func(r record) bool { return isASCII(r.text) })
	if len(nodes) == 0 || slices.ContainsFunc(nodes, func(r record) bool { return utf8.ValidString(r.text) }) {
		return nil
	}
	node := nodes[0].text
	western, _ := charmap.Windows1252.NewDecoder().String(node)  // every byte has a reading
	cyrillic, _ := charmap.Windows1251.NewDecoder().String(node) // the same
	return &AmbiguousError{nodes[0].line, fmt.Sprintf("node %.40q is not UTF-8; it is %.40s in windows-1252 and %.40s in windows-1251: say --encoding", node, western, cyrillic)}
}

func (f *form) learnDecimal(data []record) {
	f.numbers = numberReader{decimal: f.options.Decimal, commas: f.delimiter == ',' || f.delimiter == 0 || f.logColumns != nil || f.isW3C()}
	seen := map[string]int{}
	columns := f.valueColumns()
	for _, r := range data {
		for _, i := range columns {
			text := plainCell(r.cells[i])
			seen[decimalOf(strings.TrimSpace(strings.TrimSuffix(text, unitOf(text))))]++
		}
	}
	if f.numbers.decimal == "" && seen["point"]+seen["comma"] > 0 {
		f.numbers.decimal = more(seen, "comma", "point")
	}
}

// isW3C reports whether the header is a "#Fields:" line. Such logs are in UTC.
func (l *layout) isW3C() bool {
	_, ok := cutFieldsLine(l.headerText)
	return ok
}

func (f *form) learnUnits(data []record) error {
	inUnit, numbers := map[string]int{}, 0
	columns := f.valueColumns()
	for _, r := range data {
		for _, i := range columns {
			text := f.numberText(r.cells, i)
			if isGap(text) {
				continue
			}
			unit := unitOf(text)
			if number := strings.TrimSuffix(text, unit); strings.Trim(number, "0123456789.,+- ") != "" {
				if _, isInterval := parseInterval(text); isInterval {
					unit = "s"
				}
			}
			inUnit[unit]++
			numbers++
		}
		f.strictUnits = f.strictUnits || f.unit >= 0 && len(plainCell(r.cells[f.unit])) > 1 && isUnit(plainCell(r.cells[f.unit]))
	}
	bare := inUnit[""]
	if 2*bare < numbers {
		delete(inUnit, "")
		f.numbers.unit = slices.MaxFunc(slices.Sorted(maps.Keys(inUnit)), func(a, b string) int { return inUnit[a] - inUnit[b] })
	}
	if f.notes != nil {
		f.numbers.unit = f.notes.unit
	}
	if isUnit(f.options.Unit) {
		if bare == 0 && numbers > 0 && f.notes == nil {
			f.warnf("--unit has no effect: each value has its own unit")
		}
		f.numbers.unit = "" // the flag states it for bare numbers
	}
	stated, err := f.valueUnit()
	if err != nil {
		return err
	}
	if f.nodes != nil && stated != "" {
		f.numbers.unit = ""
	}
	source := cmp.Or(stated, f.numbers.unit)
	if err := f.numbers.chooseTarget(stated, f.options.metricName()); err != nil {
		return err
	}
	f.warnOfTarget(source, stated == "" && len(inUnit) > 1)
	f.hasUnit = stated != ""
	return f.bindUnits(f.hasUnit && lookupUnit(stated).dimension == duration)
}

// warnOfTarget warns if the name of the metric leaves the unit of its values in doubt.
func (f *form) warnOfTarget(source string, cellsDiffer bool) {
	inMetric := unitInName(f.options.metricName())
	have, want := lookupUnit(source), lookupUnit(inMetric.known)
	switch doubtful := inMetric.ambiguous + inMetric.unknown; {
	case doubtful != "" && have.dimension == duration && have != lookupUnit(doubtful):
		f.warnf("%q in the name of the metric is not taken for a unit, so values are counted in %s; end the name in a unit such as _ms or _minutes", doubtful, source)
	case have.dimension == size && want.dimension == duration, have.dimension == duration && want.dimension == size:
		f.warnf("the values are in %s, but the name of the metric states %s; see --value-column", source, inMetric.known)
	case cellsDiffer && have.dimension == duration && want.dimension == noDimension:
		f.warnf("values are counted in %s, as most are written. Another file may differ: end the name of the metric in a unit such as _ms", source)
	}
}

// statedZone returns the time zone that the header states, or "".
func (l *layout) statedZone() string {
	if l.names == nil || l.time < 0 {
		return ""
	}
	for _, i := range append([]int{l.time}, l.timeRest...) {
		below := ""
		if l.unitsRow != nil {
			below = "(" + strings.Trim(l.unitsRow[i], " ()[]") + ")"
		}
		if zone := cmp.Or(zoneInName(below), zoneInName(l.names[i])); zone != "" {
			return zone
		}
	}
	if l.isW3C() {
		return "UTC"
	}
	return ""
}

// bindTimeHeader applies the zone and the unit that the header states for the time.
func (f *form) bindTimeHeader() {
	f.times.setZone(f.options.Location, f.statedZone())
	f.times.statedUnit = unit{}
	if f.time >= 0 && f.names != nil {
		stated := unitInName(f.names[f.time]).known
		if f.unitsRow != nil {
			stated = cmp.Or(unitBelow(f.unitsRow[f.time]).known, stated)
		}
		f.times.statedUnit = lookupUnit(stated)
	}
}

func (f *form) learnTimes(data []record) error {
	f.times = timeReader{format: f.options.TimeFormat, start: f.options.At}
	f.bindTimeHeader()
	if f.time < 0 {
		return nil
	}
	if f.notes != nil && f.notes.flags != nil {
		f.times.offsetUnit = lookupUnit(f.notes.offsetUnit)
	} else if first := f.firstTimed(data); first != nil {
		if err := cmp.Or(f.checkDateColumn(first), f.learnOffsets(first)); err != nil {
			return err
		}
	}
	seen := map[string]int{}
	for _, r := range data {
		if d, err := parseDate(f.timeText(r.cells)); err == nil && d.month < 0 && d.part[0] != d.part[1] {
			seen[d.order()]++
		}
	}
	if f.times.format == "" && seen["dmy"] != seen["mdy"] {
		f.times.format = more(seen, "dmy", "mdy")
	}
	if err := f.checkSomeTime(data); err != nil {
		return err
	}
	return f.checkTimeSuffix(data[:min(len(data), kindRows)])
}

// firstTimed returns the first row whose time is a number, a date or a clock, or nil.
func (f *form) firstTimed(data []record) *record {
	for i, r := range data {
		text := f.timeText(r.cells)
		if _, isClock := parseElapsed(text); isClock || !slices.Contains([]kind{aText, nothing}, kindOf(text)) {
			return &data[i]
		}
	}
	return nil
}

// checkDateColumn returns an error if the time of a row is a clock, and another column has its date.
func (f *form) checkDateColumn(r *record) error {
	if len(f.timeRest) > 0 || !strings.Contains(r.cells[f.time], ":") {
		return nil
	}
	for i, cell := range r.cells {
		if _, err := parseDate(plainCell(cell) + " " + f.timeText(r.cells)); err == nil && i != f.time && kindOf(cell) == aDate {
			return ambiguousf("%s has only the time of day: say --time-column %s", f.describe(f.time), shell.Quote(columnRefs(f.names, i, f.time)))
		}
	}
	return nil
}

// learnOffsets decides whether times count from --at: they do if the first one is small.
func (f *form) learnOffsets(first *record) error {
	if f.options.At.IsZero() || f.options.TimeFormat != "" && perSecond[f.options.TimeFormat] == 0 {
		return nil
	}
	text := f.timeText(first.cells)
	trial := f.times
	trial.offsetUnit = cmp.Or(lookupUnit(f.options.TimeFormat), f.times.statedUnit)
	if _, isInterval := parseElapsed(text); isInterval && trial.offsetUnit.dimension != duration {
		trial.offsetUnit = units["s"]
	}
	if trial.offsetUnit.dimension != duration {
		if kindOf(text) == aNumber {
			return &AmbiguousError{first.line, fmt.Sprintf("time %.40s counts from --at in an unknown unit: say --time-format s, ms, us or ns", text)}
		}
		return nil
	}
	if _, err := trial.offset(text); err == nil {
		f.times = trial
	}
	return nil
}

// checkSomeTime returns nil if any time has a single reading, and else the first ambiguity.
func (f *form) checkSomeTime(data []record) (first error) {
	f.times.sure = f.notes != nil && f.notes.flags != nil
	for _, r := range data {
		_, err := f.times.read(f.timeText(r.cells))
		if err == nil {
			f.times.sure = true
			return nil
		}
		if two, ok := errors.AsType[*AmbiguousError](err); ok && first == nil {
			first = &AmbiguousError{r.line, two.Text}
		}
	}
	return first
}

// checkTimeSuffix returns an error if another column holds AM and PM or a zone, and would
// change the times. It examines the column after the time, and those named like a zone.
func (f *form) checkTimeSuffix(data []record) error {
	parts := append([]int{f.time}, f.timeRest...)
	zoneIsOpen := f.options.Location == nil && f.statedZone() == ""
	for i := range f.fields {
		named := f.names != nil && slices.Contains([]string{"tz", "timezone", "utcoffset", "tzoffset"}, plainName(f.names[i]))
		follows := i == parts[len(parts)-1]+1 && f.delimiter != 0
		if !named && !follows || f.isTime(i) || i == f.node || i == f.value {
			continue
		}
		for _, r := range data {
			suffix, orFlag := plainCell(r.cells[i]), ""
			// Under another name, -1200 is a number.
			if zoneIsOpen && isZone(suffix) && (named || f.names == nil && len(suffix) > len("+02") || !kindOf(suffix).isNumber()) {
				orFlag = ", or name the zone of all times with --tz"
			} else if !strings.EqualFold(suffix, "am") && !strings.EqualFold(suffix, "pm") {
				continue
			}
			if f.times.changedBy(f.timeText(r.cells), suffix) {
				return &AmbiguousError{r.line, fmt.Sprintf("%.40q in %s may belong to the time: say --time-column %s%s",
					suffix, f.describe(i), shell.Quote(columnRefs(f.names, append(parts, i)...)), orFlag)}
			}
		}
	}
	return nil
}

// changedBy reports whether a date without a zone means another time with the suffix.
func (r *timeReader) changedBy(text, suffix string) bool {
	if r.offsetUnit.dimension == duration {
		alone, _ := parseElapsed(text) // 0 if it is none, which reading rejects
		joined, ok := parseElapsed(text + " " + suffix)
		return ok && joined != alone
	}
	d, err := parseDate(text)
	if _, joinErr := parseDate(text + " " + suffix); err != nil || joinErr != nil || d.zoned || d.zone != "" {
		return false
	}
	trial := *r
	trial.seen = nil
	alone, err := trial.read(text)
	joined, joinErr := trial.read(text + " " + suffix)
	return err == nil && (joinErr != nil || joined != alone)
}

func more(seen map[string]int, a, b string) string {
	if seen[a] > seen[b] {
		return a
	}
	return b
}

func isASCII(s string) bool {
	for i := range len(s) {
		if s[i] >= utf8.RuneSelf {
			return false
		}
	}
	return true
}
