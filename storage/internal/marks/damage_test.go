package marks

import (
	"errors"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// An empty value would pass for a stream without a checkpoint, whose values would then count again.
func TestParseRow_ChecksTheLengthOfTheValue(t *testing.T) {
	key := keyOf(1)
	for length, wantValid := range map[int]bool{0: false, 1: true, MaxValueBytes: true, MaxValueBytes + 1: false} {
		payload := append([]byte{2}, make([]byte, length)...) // changed at 1 ms
		row := rows.AppendChecksum(rows.TableMarks, key[:], payload)

		if _, err := parseRow(rows.TableMarks, key[:], row, nil); (err == nil) != wantValid {
			t.Errorf("parseRow with a value of %d bytes = %v, want success: %v", length, err, wantValid)
		}
	}
}

func TestReadValues_ReportsAMissingTable(t *testing.T) {
	if err := ReadValues(beginTx(t), []Read{{}}, damaged); !errors.Is(err, rows.ErrNoTable) {
		t.Errorf("ReadValues = %v, want %v", err, rows.ErrNoTable)
	}
}
