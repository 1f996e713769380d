package dedup

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// encodeRow returns a row with one batch of each of the given producers.
func encodeRow(producers ...byte) []byte {
	table := NewTable()
	for _, n := range producers {
		table.Record(Batch{Producer: ProducerID{n}, Seq: 1}, 0, 0)
	}
	return table.Append(nil, 0)
}

// writeTwoRows returns a writer whose table of producers has the given rows.
func writeTwoRows(t *testing.T, first, second []byte) *rows.Writer {
	t.Helper()
	db, err := bbolt.Open(filepath.Join(testenv.MemoryDir(t), "db"), 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })

	tx, err := db.Begin(true)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tx.Rollback() })

	w := rows.NewWriter(tx, nil)
	w.Put(rows.TableProducers, rows.NumberKey(nil, 0), first)
	w.Put(rows.TableProducers, rows.NumberKey(nil, 1), second)
	w.Put(rows.TableProducers, producerRowsKey, []byte{2})
	return w
}

// One of a producer's two rows is outdated, and would admit a retry of the batches that it lacks.
func TestStored_RejectsContradictoryRows(t *testing.T) {
	for name, c := range map[string]struct {
		secondRow   []byte
		wantErr     string
		wantClients int
	}{
		"other producers":   {encodeRow(3, 4), "", 4},
		"repeated producer": {encodeRow(2, 3), "row 1: a producer is stored in two rows", 0},
		"truncated row":     {encodeRow(3, 4)[:20], "row 1: ", 0},
	} {
		t.Run(name, func(t *testing.T) {
			w := writeTwoRows(t, encodeRow(1, 2), c.secondRow)
			isValid := c.wantErr == ""

			read := func(key []byte) ([]byte, error) { return w.Get(rows.TableProducers, key) }
			_, err := Load(read, func(key string, err error) error { return fmt.Errorf("%s: %w", key, err) })
			if (err == nil) != isValid || err != nil && !strings.HasPrefix(err.Error(), c.wantErr) {
				t.Errorf("Load = %v, want the error %q", err, c.wantErr)
			}

			table, isComplete := ReadRemains(func(yield func(key, value []byte) bool) {
				cursor := w.Table(rows.TableProducers).Cursor()
				key, value := cursor.First()
				for key != nil && yield(key, value) {
					key, value = cursor.Next()
				}
			})
			if got := table.ClientCount(); got != c.wantClients || isComplete != isValid {
				t.Errorf("ReadRemains = %d producers, %v, want %d, %v", got, isComplete, c.wantClients, isValid)
			}
		})
	}
}
