package datafile

import (
	"slices"
	"strings"
)

// A doubt is a sign that the rows, though readable, would be stored wrongly. It is recorded and not returned, because
// an error would send detection on to another delimiter or header. Open or Read then refuses the file for its first doubt.

// ownCountsPrefix precedes a column in --count-column to confirm that its counts are not running totals.
const ownCountsPrefix = "each="

// extractConfirmations removes the values that name no column from the flags, and records them.
func (o *Options) extractConfirmations() {
	o.CountColumn, o.confirmsCounts = strings.CutPrefix(o.CountColumn, ownCountsPrefix)
	o.confirmsCounts = o.confirmsCounts || o.CountColumn == noColumn

	o.confirmsOneQuantity = slices.Contains(o.LabelColumns, noColumn)
	o.LabelColumns = slices.DeleteFunc(slices.Clone(o.LabelColumns), func(flag string) bool { return flag == noColumn })
	if len(o.LabelColumns) == 0 {
		o.LabelColumns = nil // lets a file of rejected rows supply the labels
	}
}

// ignoresDoubts reports whether an earlier load has already decided how to read these rows.
func (f *fileFormat) ignoresDoubts() bool {
	return f.formatOfOriginalFile != nil
}

// doubtf records a doubt. Its text must name the flag that resolves it.
func (f *fileFormat) doubtf(format string, args ...any) {
	if f.doubt == nil && !f.ignoresDoubts() {
		f.doubt = ambiguousFormatErrorf(format, args...)
	}
}

// checkDoubtsAtEnd returns the first doubt that the rows have raised, once all have been read.
func (r *Reader) checkDoubtsAtEnd() error {
	f := r.format
	f.columnLayout = r.firstHeaderOfFile.columnLayout

	r.counts.doubtUnusedColumn(&f)
	r.filter.doubtSpelling(&f)
	r.doubtUnknownUnits(&f)
	if keys := r.keyValueReader; keys != nil && keys.cutKey != "" {
		f.doubtf("the key %.80q would be read only up to the first space, because single quotes are plain text: "+
			"replace them with double quotes, or select field %d by its number for the first word", keys.cutKey, keys.cutField)
	}
	if column := r.filter.doubtfulMix; column != nil && f.doubt == nil {
		return &MixedError{Line: column.seen.mixedLine, text: column.describeMix()}
	}
	return f.doubt
}
