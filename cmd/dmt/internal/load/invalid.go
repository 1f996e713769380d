package load

import (
	"bytes"
	"context"
	"slices"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

// With --judge-new-rows, an invalid row is old if an earlier load has sent a valid row that follows it. The invalid rows
// at the end of a file have no such row. So a load records the marker of the last of them, under that of the first.

// invalidRow is a row that a load has skipped.
type invalidRow struct {
	validRowsBefore int
	// marker depends on all valid rows before this one, and on the text of the invalid rows since the last of
	// them. The rows of another file therefore do not pass as old.
	marker contentID
}

// invalidRowList holds the invalid rows of a file in order.
type invalidRowList []invalidRow

// add appends a row. content is the hash of the valid rows before it.
func (l *invalidRowList) add(text string, validRowsBefore int, content *contentHash) {
	previous := content.id()
	if n := len(*l); n > 0 && (*l)[n-1].validRowsBefore == validRowsBefore {
		previous = (*l)[n-1].marker
	}
	*l = append(*l, invalidRow{validRowsBefore, deriveID("invalid "+text, previous)})
}

// countBefore returns the number of invalid rows that have fewer valid rows before them than n.
func (l invalidRowList) countBefore(n int) int {
	count, _ := slices.BinarySearchFunc(l, n, func(r invalidRow, n int) int { return r.validRowsBefore - n })
	return count
}

// after returns the invalid rows between n valid ones and the next.
func (l invalidRowList) after(n int) invalidRowList { return l[l.countBefore(n):l.countBefore(n+1)] }

// judgeInvalidRows counts the invalid rows that earlier loads have seen, which have dealt with known valid rows. It records
// that this load has seen the others.
func (l *loader) judgeInvalidRows(ctx context.Context, f *loadFile, known int) error {
	name := window.Metric(f.metric).Name()
	if len(f.nodes) > 0 {
		name = f.nodes[0].name
	}
	if len(f.invalidRows) == 0 || name == "" {
		return nil
	}

	readRecord := func(rows invalidRowList) (*dmtv1.LoadRecord, error) {
		res, err := l.read(ctx, &dmtv1.ReadLoadsRequest{Name: name, RecordIds: []uint64{shortID(rows[0].marker)}})
		if err != nil {
			return nil, err
		}
		return res.GetRecords()[0], nil
	}

	l.oldInvalidRows += uint64(f.invalidRows.countBefore(known))
	if next := f.invalidRows.after(known); len(next) > 0 {
		record, err := readRecord(next)
		if err != nil {
			return err
		}

		var seen map[contentID]bool
		if f.wasAdopted {
			if seen, err = l.fetchMarkers(ctx, lists.Map(next, func(r invalidRow) contentID { return r.marker })); err != nil {
				return err
			}
		}
		for i, r := range slices.Backward(next) {
			if seen[r.marker] || bytes.Equal(record.GetValue(), r.marker[:]) {
				l.oldInvalidRows += uint64(i + 1)
				break
			}
		}
	}

	trailing := f.invalidRows.after(f.rowCount)
	if len(trailing) == 0 {
		return nil
	}
	return untilUnchanged(func(bool) error {
		record, err := readRecord(trailing)
		if err == nil {
			record.Value, record.IsBrief = trailing[len(trailing)-1].marker[:], true
			err = l.write(ctx, &dmtv1.WriteLoadsRequest{Name: name, Records: []*dmtv1.LoadRecord{record}})
		}
		return err
	})
}
