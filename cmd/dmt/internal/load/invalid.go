package load

import (
	"context"
	"slices"
)

// With --judge-new-rows, an invalid row is old if an earlier load has sent a valid row that follows it. The
// invalid rows at the end of a file have no such row, so a load writes a marker for the last of them.

// invalidID derives that marker. If it changes, such rows are reported once more.
const invalidID = "invalid "

// invalidRow is a row that a load has skipped.
type invalidRow struct {
	validRowsBefore int
	// marker depends on all valid rows before this one, and on the text of the invalid rows since the last of
	// them. The rows of another file therefore do not pass as old.
	marker [16]byte
}

// invalidRowList holds the invalid rows of a file in order.
type invalidRowList []invalidRow

// add appends a row. content is the hash of the valid rows before it.
func (l *invalidRowList) add(text string, validRowsBefore int, content *contentHash) {
	previous := content.id()
	if n := len(*l); n > 0 && (*l)[n-1].validRowsBefore == validRowsBefore {
		previous = (*l)[n-1].marker
	}
	*l = append(*l, invalidRow{validRowsBefore, deriveProducerID(invalidID+text, previous)})
}

// countBefore returns the number of invalid rows that have fewer valid rows before them than n.
func (l invalidRowList) countBefore(n int) int {
	count, _ := slices.BinarySearchFunc(l, n, func(r invalidRow, n int) int { return r.validRowsBefore - n })
	return count
}

// countOldInvalidRows returns the number of invalid rows that earlier loads have seen. Those loads have sent
// the first oldRowCount valid rows.
func (l *loader) countOldInvalidRows(ctx context.Context, rows invalidRowList, oldRowCount int) (int, error) {
	old := rows.countBefore(oldRowCount)

	var markers [][16]byte
	for _, r := range rows[old:rows.countBefore(oldRowCount+1)] {
		markers = append(markers, r.marker)
	}
	known, err := l.fetchKnownProducerIDs(ctx, markers)
	if err != nil {
		return 0, err
	}

	for i, marker := range slices.Backward(markers) {
		if known[marker] {
			return old + i + 1, nil
		}
	}
	return old, nil
}

// markTrailingInvalidRows records that this load has seen the invalid rows at the end of a file.
func (l *loader) markTrailingInvalidRows(ctx context.Context, f *loadFile) error {
	if f.invalidRows.countBefore(f.rowCount) == len(f.invalidRows) {
		return nil
	}
	return l.writeMarker(ctx, f.invalidRows[len(f.invalidRows)-1].marker)
}
