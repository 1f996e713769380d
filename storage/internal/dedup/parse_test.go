package dedup

import (
	"bytes"
	"slices"
	"testing"
)

// encodeProducer returns the stored form of a producer that has applied its first batch.
func encodeProducer(id byte) []byte {
	table := NewTable()
	table.applyAll([]Batch{{Producer: ProducerID{id}, Seq: 1}}, 0)
	return table.Append(nil, 0)[1:] // without the number of producers
}

// A second record of a producer would replace the first, and its batches would count again.
func TestParse_RejectsContradictoryProducers(t *testing.T) {
	f := func(desc string, wantValid bool, producers ...[]byte) {
		t.Helper()
		b := slices.Concat([]byte{byte(len(producers))}, bytes.Join(producers, nil))
		if _, err := Parse(b); (err == nil) != wantValid {
			t.Errorf("Parse of %s = %v, want success: %v", desc, err, wantValid)
		}
	}

	f("ascending IDs", true, encodeProducer(1), encodeProducer(2))
	f("descending IDs", false, encodeProducer(2), encodeProducer(1))
	f("a repeated ID", false, encodeProducer(1), encodeProducer(1))
	f("a producer without batches", false, make([]byte, len(ProducerID{})+3))
}

// An unreadable number of rows must not pass for an empty table.
func TestLoad_RejectsAnUnreadableRowCount(t *testing.T) {
	for record, wantValid := range map[string]bool{"\x00": true, "": false, "\x80": false, "\x00\x01": false} {
		read := func([]byte) ([]byte, error) { return []byte(record), nil }
		table, err := Load(read, func(_ string, err error) error { return err })
		if (err == nil) != wantValid || (table != nil) != wantValid {
			t.Errorf("Load with the row count %q = %v, want success: %v", record, err, wantValid)
		}
	}
}

func TestHasBatch_IsFalseForAnUnknownProducer(t *testing.T) {
	table := NewTable()
	table.applyAll([]Batch{{Producer: ProducerID{1}, Seq: 1}}, 0)

	for id, want := range map[byte]bool{1: true, 2: false} {
		if got := table.HasBatch(Batch{Producer: ProducerID{id}, Seq: 1}); got != want {
			t.Errorf("HasBatch of producer %d = %v, want %v", id, got, want)
		}
	}
}
