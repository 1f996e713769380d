package datafile

import (
	"slices"
	"strconv"
)

// OtherReadings returns the file as earlier loads may have read it, apart from its present reading. The readings
// differ in whether a row with numbers is the header. That depends on the release, on --header and --no-header, and
// on the rows that the file had at the time. The results share the content of f, and must not be closed.
func (f *File) OtherReadings() (readings []*File, _ error) {
	// Without times, such a row can also have led to another delimiter, under which the table has no header.
	mayHaveOtherDelimiter := f.format.timeColumn < 0 && f.format.columnNames == nil && f.format.fieldCount > 1

	var modes []HeaderMode
	if mayHaveOtherDelimiter || slices.ContainsFunc(f.format.columnNames, isNumericCell) {
		modes = append(modes, detectTextHeader)
	}
	if f.format.mayHaveNumericHeader {
		modes = append(modes, WithHeader)
	}
	if len(modes) == 0 || f.format.delimiter == 0 {
		return nil, nil
	}

	sample, whole, err := f.readPrefix()
	if err != nil {
		return nil, err
	}

	// Another column has other measurements, so select this one by its position. The zero keeps the
	// number from matching a name.
	o := f.options
	o.isOtherReading = true
	if o.ValueColumn != "" && f.format.valueColumn >= 0 {
		o.ValueColumn = "0" + strconv.Itoa(f.format.valueColumn+1)
	}

	for _, o.Header = range modes {
		// If a reading fails, it has failed for an earlier load too.
		format, err := detectFormat(o, f.name, sample, whole)
		if err == nil && !format.hasSameTable(&f.format) {
			readings = append(readings, &File{fileSource: f.fileSource, options: o, format: format})
		}
	}
	return readings, nil
}

// hasSameTable reports whether two formats of one file have the same delimiter, header and first row.
func (f *fileFormat) hasSameTable(other *fileFormat) bool {
	return f.delimiter == other.delimiter && f.headerText == other.headerText && f.firstDataLine == other.firstDataLine
}

// mayHaveNumericHeader reports whether a row with numbers could be taken for the header, now or while the file was
// shorter. Further rows mostly speak against a header, so the shortest table stands for all.
func (d *formatDetector) mayHaveNumericHeader(rows []sampleRow, first int) bool {
	_, now := d.findNumericHeader(rows, first, len(rows))
	_, earlier := d.findNumericHeader(rows, first, 1)
	return now != roleData || earlier != roleData
}
