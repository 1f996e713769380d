package datafile

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
)

// firstFieldColumn is the column of a time that begins the line and has no key.
const firstFieldColumn = "1"

// pingReplyPattern matches a reply of ping on Unix or Windows, unless it is one cell of a table.
var pingReplyPattern = lazy.Regexp(`^[^,;|\t]*(\d \pL+ \pL+ [^,;|\t]*[:,] (icmp_)?[rs]eq=\d[^,;|\t]*=[\d.,]+ ms( \(.*\)| \w+=\S*)*|[=<][\d.]+ ?ms TTL=\d+)\s*$`)

// sampleKeys describes the fields with key=value in a sample.
type sampleKeys struct {
	lines   []sampleRow // without comments
	all     []string    // in the order of their appearance
	numeric []string    // the keys that have had a number
	// a key that has had a number and a usual name of values, or a duration
	likelyValue string
}

// detectTableOrKeys reads a sample as a table. If that fails, and a flag names a key, it reads lines
// with key=value instead. A table has priority, because its cells and titles may have keys too.
func (d formatDetector) detectTableOrKeys(sample []byte, whole bool) (fileFormat, error) {
	table, err := d.detectWithOrWithoutTimes(sample, whole)
	if d.formatOfOriginalFile != nil || err == nil && table.delimiter == 0 {
		return table, err
	}
	if err == nil {
		err = table.checkIsTable(sample, whole)
	}

	hasGuessedValue := err == nil && table.columnNames == nil && table.delimiter == ' ' && d.ValueColumn == ""
	if err == nil && !hasGuessedValue || !d.mayHaveKeys(sample) {
		return table, err
	}

	keys := d.findKeys(sample, whole)
	switch {
	case hasGuessedValue:
		if keys.likelyValue != "" {
			table.doubtf("the value could be in %s, or under the key %.80q: use --value-column %d or --value-column %s",
				table.describeColumn(table.valueColumn), keys.likelyValue, table.valueColumn+1, shell.Quote(keys.likelyValue))
		}
		return table, nil
	case d.namesKey(keys, sample, err):
		lines, linesErr := d.detectKeyValueLines(keys)
		if linesErr != nil && errors.Is(err, errUnitInNextField) {
			return table, fmt.Errorf("%w. If the units vary: %w", err, linesErr)
		}
		return lines, linesErr
	case len(keys.numeric) == 0 || keys.has(d.ValueColumn):
		return table, err
	case !whole && d.ValueColumn != "":
		return table, fmt.Errorf("%w. For lines with key=value, %s; only the keys in the first mebibyte are known", err, keys.adviseValue())
	}
	return table, fmt.Errorf("%w. For lines with key=value, %s", err, keys.adviseValue())
}

func (d *formatDetector) mayHaveKeys(sample []byte) bool {
	requested, _ := d.parseDelimiter() // Options.Check has validated the delimiter
	isJSON := bytes.HasPrefix(bytes.TrimSpace(sample), []byte("{"))
	return (requested == 0 || requested == ' ') && !d.Wide && d.Header != WithHeader && !isJSON && bytes.ContainsRune(sample, '=')
}

// errUnitInNextField reports that the columns of an access log would separate a value from its unit.
var errUnitInNextField = errors.New("the unit of the values is in the next field, and is not that of the metric: state it with --unit")

// checkIsTable returns an error if the detected table would miss the measurements of the file.
func (f *fileFormat) checkIsTable(sample []byte, whole bool) error {
	if len(sample) > dialectSampleBytes {
		sample, whole = sample[:dialectSampleBytes], false
	}
	rows := slices.DeleteFunc(readSample(sample, whole, f.dialect), isCommentRow)
	ping := slices.IndexFunc(rows[:min(len(rows), maxHeaderSearchRows)], func(r sampleRow) bool {
		return strings.Contains(r.text, "=") && pingReplyPattern().MatchString(r.text)
	})
	first := slices.IndexFunc(rows, func(r sampleRow) bool {
		return r.lineNumber >= f.firstDataLine && f.alignRowToHeader(&r.cells) &&
			slices.ContainsFunc(f.valueColumns(), func(i int) bool { return isNumericCell(r.cells[i]) })
	})
	isLaterData := func(r sampleRow) bool { return r.lineNumber >= f.firstDataLine && hasTimeAndNumber(r) }

	switch {
	case f.accessLogColumns != nil:
		if first >= 0 && f.missesUnitOfKey(rows[first:]) {
			return errUnitInNextField
		}
	case ping >= 0 && (first < 0 || f.headerText == rows[ping].text),
		ping >= 0 && f.columnNames == nil && f.options.ValueColumn == "" && len(rows[ping].cells) > 1:
		return fmt.Errorf("line %d is a reply of ping, not a row of a table", rows[ping].lineNumber)
	case first < 0 && f.delimiter == ' ' && hasRepeatedKeyAt(rows, f.options.ValueColumn):
		return fmt.Errorf("field %s has a key, and is no column of a table", f.options.ValueColumn)
	case first < 0 && whole && f.headerText != "" && !slices.ContainsFunc(rows, isLaterData):
		// A single such line may be the title of an empty export.
		dropped := slices.DeleteFunc(rows, func(r sampleRow) bool {
			return r.lineNumber >= f.firstDataLine-1 || slices.Contains(f.dataLinesAboveHeader, r.lineNumber) || !f.looksLikeMeasurement(r)
		})
		if len(dropped) > 1 {
			return fmt.Errorf("line %d is read as the header and has no values below it, but line %d above it looks like data: "+
				"move the header to the top, or use --no-header", f.firstDataLine-1, dropped[0].lineNumber)
		}
	}
	return nil
}

// missesUnitOfKey reports whether a named value of an access log is followed by a unit that would change it. If any
// row has another word there, the field is no unit, but perhaps a country such as HR.
func (f *fileFormat) missesUnitOfKey(rows []sampleRow) bool {
	next := f.valueColumn + 1
	if f.valueColumn < 0 || next >= f.fieldCount || isDigits(f.columnNames[f.valueColumn]) || !isDigits(f.columnNames[next]) {
		return false
	}

	if f.hasUnit || f.options.Unit != "" || f.numberParser.cellUnit != "" || slices.Contains(f.options.flaggedColumns(f.columnNames), next) {
		return false
	}

	changesValue := false
	for i, r := range rows {
		if len(r.cells) <= next || !isNumericCell(r.cells[f.valueColumn]) || isMissingValue(r.cells[next]) {
			continue
		}

		word := strings.TrimRight(r.cells[next], ",;")
		if word == "US" || !isUnit(word) { // all visitors may be from that country
			return changesValue && i == len(rows)-1 // the last line may be cut off
		}
		conversion, _ := findConversion(word, f.numberParser.targetUnit)
		changesValue = changesValue || conversion != unitConversion{}
	}
	return changesValue
}

// looksLikeMeasurement reports whether a line has the key of the value, or a time and a number.
func (f *fileFormat) looksLikeMeasurement(r sampleRow) bool {
	if hasTimeAndNumber(r) {
		return true
	}

	fields, _ := appendLogFields(nil, r.text)
	values := sampleRow{text: r.text}
	for i, field := range fields {
		if field.key != "" && flagMatchesName(f.options.ValueColumn, field.key) {
			return true
		}
		if i == 0 || field.key != "" {
			values.cells = append(values.cells, strings.Trim(field.value, `"[]`))
		}
	}
	return hasTimeAndNumber(values)
}

// findKeys collects the keys of a sample. It has the limits of JSON lines.
func (d *formatDetector) findKeys(sample []byte, whole bool) sampleKeys {
	keys := sampleKeys{lines: slices.DeleteFunc(readSample(sample, whole, dialect{}), isComment)}
	flagged := d.namesInFlags()
	hasNumber := make(map[string]bool)

	for _, line := range keys.lines {
		fields, _ := appendLogFields(nil, line.text)
		for _, field := range fields {
			isNumeric, isKnown := hasNumber[field.key]
			if !isKnown {
				hasRoom := len(keys.all) < maxJSONKeys || len(keys.all) < 3*maxJSONKeys && isWellKnownColumnName(field.key)
				if !slices.Contains(flagged, field.key) && (!hasRoom || !logKeyPattern().MatchString(field.key+"=")) {
					continue
				}
				keys.all = append(keys.all, field.key)
				hasNumber[field.key] = false
			}

			if value := unquote(field.value); !isNumeric && isNumericCell(value) {
				hasNumber[field.key] = true
				keys.numeric = append(keys.numeric, field.key)
				if _, isDuration := parseInterval(value); isDuration || isValueName(field.key) || field.key == "time" {
					keys.likelyValue = field.key
				}
			}
		}
	}
	return keys
}

func (k *sampleKeys) has(flag string) bool {
	return slices.ContainsFunc(k.all, func(key string) bool { return flagMatchesName(flag, key) })
}

// hasRepeatedKeyAt reports whether a flag is the position of a key that its line has twice, so that no name can select it.
func hasRepeatedKeyAt(lines []sampleRow, flag string) bool {
	position, _ := strconv.Atoi(flag) // 0 for a name
	return position > 0 && slices.ContainsFunc(lines, func(line sampleRow) bool {
		fields, _ := appendLogFields(nil, line.text)
		if position > len(fields) {
			return false
		}
		selected := fields[position-1]
		return selected.key != "" && slices.ContainsFunc(fields, func(f logField) bool { return f.key == selected.key && f != selected })
	})
}

func (k *sampleKeys) adviseValue() string {
	const advice = "name the key of the value with --value-column"
	if len(k.numeric) == 0 {
		return advice
	}
	return advice + ": " + quoteList(k.numeric)
}

// namesKey reports whether a flag means a key, and not a column of a table that has failed with tableErr.
func (d *formatDetector) namesKey(keys sampleKeys, sample []byte, tableErr error) bool {
	names := d.namesInFlags()
	if !slices.ContainsFunc(names, keys.has) && !hasRepeatedKeyAt(keys.lines, d.ValueColumn) {
		return false
	}

	// An access log has only the keys of its most frequent kind of line.
	if detectLogColumns(sample) != nil {
		missing, isMissing := errors.AsType[*missingColumnError](tableErr)
		return isMissing && keys.has(missing.name) || errors.Is(tableErr, errUnitInNextField)
	}

	// The summary of ping has the word "time", but unlike a header, it has no row of its width below it.
	isNamed := func(cell string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return flagMatchesName(name, cell) })
	}
	for _, delimiter := range usualDelimiters {
		rows := readSample(sample[:min(len(sample), dialectSampleBytes)], true, dialect{delimiter: delimiter})
		for i := 1; i < min(len(rows), maxHeaderSearchRows); i++ {
			r := rows[i-1]
			if len(r.cells) == len(rows[i].cells) && !strings.Contains(r.text, "=") && slices.ContainsFunc(r.cells, isNamed) && !hasTime(r.cells) {
				return false
			}
		}
	}
	return true
}

// detectKeyValueLines finds the columns of lines with key=value. It never guesses the value or the
// node from the content, since most keys are neither.
func (d formatDetector) detectKeyValueLines(keys sampleKeys) (f fileFormat, err error) {
	f = d.newFormat(dialect{hasKeys: true})
	if d.ValueColumn == "" || d.Wide {
		return f, fmt.Errorf("file has lines with key=value: %s", keys.adviseValue())
	}

	// The columns are the keys, and the positions in the flags. Rejected rows may all lack a key.
	f.columnNames = append([]string{firstFieldColumn}, keys.all...)
	for _, name := range d.columnsNamedByFlags() {
		switch {
		case keys.has(name) || slices.Contains(f.columnNames, name):
		case isDigits(name) || d.formatOfOriginalFile != nil:
			f.columnNames = append(f.columnNames, name)
		default:
			return f, fmt.Errorf("no key %.80q in the first mebibyte, which has %s", name, quoteList(keys.all))
		}
	}
	f.fieldCount = len(f.columnNames)

	value, err := findColumn(f.columnNames, d.ValueColumn, "--value-column")
	if err != nil {
		return f, err
	}
	rows := readKeyValueRows(keys.lines, f.columnNames, value)
	f.doubtCountries(rows, value)
	if len(rows) == 0 {
		return f, fmt.Errorf("no line has the field %.80q: %s", d.ValueColumn, keys.adviseValue())
	}

	// Other messages of a log may have a key such as "host", which says nothing about the measurements.
	kinds := inferColumnKinds(rows)
	names := slices.Clone(f.columnNames)
	flagged := d.columnsNamedByFlags()
	for i, name := range names {
		isFlagged := slices.ContainsFunc(flagged, func(flag string) bool { return flagMatchesName(flag, name) })
		if kinds[i] == kindMissing && !isFlagged {
			names[i] = ""
		}
	}

	if err := d.chooseTimeKey(names, kinds); err != nil {
		return f, err
	}
	if f.columnIndexes, err = d.findColumnsByName(names); err != nil {
		return f, err
	}
	if f.nodeColumn < 0 && d.Node == "" {
		return f, fmt.Errorf("no key for the node in %s: state the node of all rows with --node NAME, or name the key with --node-column", quoteList(keys.all))
	}
	return f, f.inferCellFormats(rows)
}

// doubtCountries raises a doubt if the unit of a value is spelled like the code of a country, unless --unit confirms it.
func (f *fileFormat) doubtCountries(rows []sampleRow, valueColumn int) {
	key := f.columnNames[valueColumn]
	for _, r := range rows {
		_, unit, _ := strings.Cut(r.cells[valueColumn], " ")
		if unit != "US" && unit != "HR" || units.OfWord(unit) == units.OfWord(f.options.Unit) {
			continue
		}

		fields, _ := appendLogFields(nil, r.text)
		position := 1 + slices.IndexFunc(fields, func(field logField) bool { return field == logField{value: unit} })
		f.doubtf("%s after %.80q could be a unit of time or a country: use --unit %s, or --label-column country=%d", unit, key, strings.ToLower(unit), position)
		return
	}
}

// readKeyValueRows returns all cells of the lines that have the value.
func readKeyValueRows(lines []sampleRow, names []string, valueColumn int) (rows []sampleRow) {
	all := make([]int, len(names))
	for i := range all {
		all[i] = i
	}

	reader := newKeyValueCellReader(names, all, valueColumn)
	for _, line := range lines {
		if len(rows) == max(kindSampleRows, maxSampleCells/len(names)) {
			break
		}
		// The Reader reports the other errors, if they concern a column that it uses.
		if cells, err := reader.readCells(line.text); !errors.Is(err, errNoValueKey) {
			rows = append(rows, sampleRow{line.lineNumber, line.text, slices.Clone(cells)})
		}
	}
	return rows
}

// chooseTimeKey sets TimeColumn or hasNoTimeColumn, unless a flag has done so.
func (d *formatDetector) chooseTimeKey(names []string, kinds []cellKind) error {
	if d.TimeColumn != "" || d.hasNoTimeColumn {
		return nil
	}

	// A usual name is not enough, as time=12ms and at=info show. A time of day counts beside a date.
	hasDate := slices.ContainsFunc(names, func(name string) bool { return canonicalName(name) == "date" })
	unflagged := d.unflaggedNames(names)
	candidates := make([]string, len(names))
	for i, name := range unflagged {
		if kinds[i].isTime() || hasDate && kinds[i].isText() && canonicalName(name) == "time" {
			candidates[i] = name
		}
	}

	leading := kinds[0]
	if unflagged[0] == "" {
		leading = kindMissing
	}

	first, rest, err := findTimeColumns(names, candidates, "")
	switch {
	case err != nil:
		return err
	case first >= 0:
		d.TimeColumn = joinColumnNames(names, append([]int{first}, rest...)...)
	case leading == kindDate, leading == kindUnixTime && d.At.IsZero():
		d.TimeColumn = firstFieldColumn
	case leading == kindUnixTime:
		return ambiguousFormatErrorf("the lines begin with Unix times or other large numbers: if they are the times of the rows, leave out --at; if not, add --time-column none")
	case d.At.IsZero():
		return fmt.Errorf("%w: name its key or position with --time-column, or state the time of all rows with --at TIME", errNoTimeColumn)
	default:
		d.hasNoTimeColumn = true
	}
	return nil
}
