package marks

import (
	"bytes"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// The layout record of every live metric is renewed every few minutes. The checkpoints of departed senders stay
// for days, and their keys are as random. In one table, each renewal would rewrite the pages of those checkpoints
// too. So from cluster format 10 on, the layout records have a table of their own.

// Tables tells where a file keeps its marks.
type Tables struct{ hasLayoutsApart bool }

// TablesOf returns the Tables of a file.
func TablesOf(tx *bbolt.Tx) Tables { return Tables{tx.Bucket([]byte(rows.TableLayouts)) != nil} }

// All returns the tables, beginning with the one that has the shared lists of edges.
func (t Tables) All() []string { return slices.Compact([]string{rows.TableMarks, t.Layouts()}) }

// Layouts returns the table of the layout records.
func (t Tables) Layouts() string {
	if t.hasLayoutsApart {
		return rows.TableLayouts
	}
	return rows.TableMarks
}

// Of returns the table of a mark.
func (t Tables) Of(key Key) string {
	if layout.IsKey(key) {
		return t.Layouts()
	}
	return rows.TableMarks
}

// SeparateLayouts moves the layout records to their own table, unless the file has it. From then on, both tables
// exist even if they are empty.
func SeparateLayouts(w *rows.Writer) {
	if TablesOf(w.Tx).hasLayoutsApart {
		return
	}
	w.Table(rows.TableLayouts)

	var moved [][]byte
	for key, row := range rows.All(w.Table(rows.TableMarks)) {
		if len(key) != len(Key{}) || !layout.IsKey(Key(key)) {
			continue
		}

		// A checksum covers the name of the table. A corrupt record must not get a valid one.
		payload, err := rows.VerifyChecksum(rows.TableMarks, key, row)
		if err != nil {
			w.Err = w.Damaged(rows.TableMarks, "key "+rows.KeyText(key), err)
			return
		}

		key = bytes.Clone(key)
		w.Insert(rows.TableLayouts, key, payload)
		moved = append(moved, key)
	}

	for _, key := range slices.Backward(moved) { // bbolt deletes faster from the end of a page
		w.Delete(rows.TableMarks, key)
	}
}
