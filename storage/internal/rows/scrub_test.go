package rows

import (
	"bytes"
	"cmp"
	"errors"
	"math/rand/v2"
	"testing"
)

func TestScrubber_FindsLostWrites(t *testing.T) {
	db, table := newFile(t), NodeTable(testWidth)
	update(t, db, (*Writer).StartDigests)
	random := rand.New(rand.NewPCG(1, 2))
	write := func() (blocks [][2][]byte) {
		update(t, db, func(w *Writer) {
			for node := range uint32(300) {
				w.Blocks(table).Put(Key{Node: node}, randomValue(random))
			}
		})
		view(t, db, func(r *Reader) {
			c := r.Tx.Bucket([]byte(table)).Cursor()
			for key, value := c.First(); key != nil; key, value = c.Next() {
				blocks = append(blocks, [2][]byte{bytes.Clone(key), bytes.Clone(value)})
			}
		})
		return blocks
	}
	outdated := write()
	current := write()

	f := func(blocks [][2][]byte, want error) {
		t.Helper()
		var err error
		s := NewScrubber(table)
		for _, b := range blocks {
			err = cmp.Or(err, s.Add(b[0], b[1]))
		}
		view(t, db, func(r *Reader) {
			_, finishErr := s.Finish(r.Tx.Bucket([]byte(table)))
			err = cmp.Or(err, finishErr)
		})
		if !errors.Is(err, want) {
			t.Errorf("scrub of %d blocks = %v, want %v", len(blocks), err, want)
		}
	}
	f(current, nil)
	f(current[1:], errPreviousBlockMissing)
	f(current[:len(current)-1], errLastBlockMissing)
	f(outdated, errDigest)
}
