package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// scrubFile scrubs a closed file, and returns its finding as an error.
func scrubFile(path string) (lacksDigest bool, err error) {
	v := verifier{ctx: ctx, stopSignal: new(stopSignal)}
	err = boltfile.View(path, func(tx *bbolt.Tx, file *os.File) (err error) {
		lacksDigest, err = v.scrub(tx, file)
		return err
	})
	if err == nil && len(v.Damaged) > 0 {
		err = v.Damaged[0]
	}
	return lacksDigest, err
}

func imageOf(t *testing.T, db *DB) []byte {
	t.Helper()
	var image bytes.Buffer
	if _, err := writeSnapshot(db, &image); err != nil {
		t.Fatal(err)
	}
	return image.Bytes()
}

// scrubComparison compares the scrub with the full check on damaged copies of the last of some images of a file.
type scrubComparison struct {
	t        *testing.T
	path     string
	images   [][]byte
	random   *rand.Rand
	outcomes map[string]int
}

// compare fails if only the full check finds damage, apart from the documented kinds of lost writes.
func (c *scrubComparison) compare(kind string, at int, data []byte) {
	c.t.Helper()
	image := slices.Clone(c.images[len(c.images)-1])
	copy(image[at:], data)
	if err := os.WriteFile(c.path, image, 0o600); err != nil {
		c.t.Fatal(err)
	}

	lacksDigest, got := scrubFile(c.path)
	_, want := VerifyFile(c.path)
	page := image[at-at%boltfile.PageSize:]
	isTableList := native.Uint16(page[8:]) == flagLeaf && native.Uint32(page[pageHeader:]) == tableFlag

	outcome := "harmless"
	switch {
	case errors.Is(got, boltfile.ErrAllocation) != errors.Is(want, boltfile.ErrAllocation):
		c.t.Errorf("%s at %d: scrub = %v, VerifyFile = %v; want both or neither to halt writes", kind, at, got, want)
	case errors.Is(got, fileops.ErrPages) && want != nil:
		outcome = "found in pages"
	case got != nil && want != nil:
		outcome = "found in values"
	case got == nil && want == nil:
	case got == nil && lacksDigest:
		outcome = "left to the full check without digests"
	case got == nil && isTableList && len(data) > 1:
		outcome = "left to the full check in the list of tables"
	case got == nil && len(data) > 1 && c.hasDigestCollision():
		outcome = "left to the full check with an equal digest"
	default:
		c.t.Errorf("%s at %d: scrub = %v, but VerifyFile = %v", kind, at, got, want)
	}
	c.outcomes[kind+" "+outcome]++
}

// hasDigestCollision reports whether the damaged copy has other checksums than the intact file, with the same sum.
func (c *scrubComparison) hasDigestCollision() bool {
	intact := c.path + ".intact"
	if err := os.WriteFile(intact, c.images[len(c.images)-1], 0o600); err != nil {
		c.t.Fatal(err)
	}

	checksumsOf := func(path string) (list []uint32, sum uint64) {
		for _, value := range storedValues(c.t, path) {
			checksum := binary.LittleEndian.Uint32(value[len(value)-4:])
			list = append(list, checksum)
			sum += uint64(checksum)
		}
		slices.Sort(list)
		return list, sum
	}
	got, gotSum := checksumsOf(c.path)
	want, wantSum := checksumsOf(intact)
	return gotSum == wantSum && !slices.Equal(got, want)
}

// flipBits prefers the start of a page, which has no checksum.
func (c *scrubComparison) flipBits(count int) {
	image := c.images[len(c.images)-1]
	for range count {
		at := c.random.IntN(len(image)/boltfile.PageSize)*boltfile.PageSize + c.random.IntN(16<<c.random.IntN(11))
		c.compare("flipped bit", at, []byte{image[at] ^ 1<<c.random.IntN(8)})
	}
}

// loseWrites puts pages, or parts of pages, back to an older version.
func (c *scrubComparison) loseWrites(count, size int) {
	type write struct{ image, at int }
	var writes []write
	last := len(c.images) - 1
	for i, image := range c.images[:last] {
		for at := firstPage * boltfile.PageSize; at < len(image); at += size {
			if !bytes.Equal(image[at:][:size], c.images[i+1][at:][:size]) {
				writes = append(writes, write{i, at})
			}
		}
	}

	for _, i := range c.random.Perm(len(writes))[:min(count, len(writes))] {
		w := writes[i]
		c.compare("lost write", w.at, c.images[w.image][w.at:][:size])
	}
}

func TestScrub_FindsWhatTheFullCheckFinds(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	random := rand.New(rand.NewPCG(testenv.Seed(t), 1))
	f := func(name string, db *DB, write func(round int64)) {
		t.Helper()
		c := scrubComparison{t: t, path: filepath.Join(testenv.MemoryDir(t), "state.db"), random: random, outcomes: make(map[string]int)}
		for round := range 3 + random.Int64N(int64(testenv.Rounds(2, 6))) {
			write(round)
			mustFlush(t, db)
			c.images = append(c.images, imageOf(t, db))
		}

		c.compare("no damage", 0, nil)
		c.flipBits(testenv.Rounds(20, 200))
		c.loseWrites(testenv.Rounds(15, 100), boltfile.PageSize)
		c.loseWrites(testenv.Rounds(5, 50), 4096)
		t.Log(name, c.outcomes)
	}

	upgraded := newUpgradedDB(t, 1)
	f("upgraded", upgraded, func(round int64) { applyRound(t, upgraded, 1+round) })

	aged := ageFleet(t, 2)
	f("archived", aged.db, func(round int64) { aged.scrape(2, 0, aged.now+10*round, false) })

	// Equal writes use the same pages in turns, so that an outdated page often fits into the tree.
	for _, format := range []ClusterFormat{ClusterFormat6, latestClusterFormat} {
		db := newFleetDB(t, manualFlush(t), format, 1+random.Int64N(3))
		f(fmt.Sprint("format ", format), db.DB, func(int64) { db.add(fleetDeltas(0)[0]) })
	}
}

func TestScrub_FindsDamageInEveryTable(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	tested := make(map[string]bool)
	path := filepath.Join(testenv.MemoryDir(t), "state.db")
	for _, db := range []*DB{newUpgradedDB(t, 2), ageFleet(t, 3).db} {
		clean := streamTo(t, db)
		if lacksDigest, err := scrubFile(clean); err != nil || lacksDigest {
			t.Fatalf("scrub of an intact file = %v, %v; want digests and no damage", lacksDigest, err)
		}

		f := func(table, damage string, change func(w *rows.Writer) error) {
			t.Helper()
			copyFile(t, clean, path)
			editFile(t, path, change)
			if _, err := scrubFile(path); !isDamage(err) {
				t.Errorf("%s with %s: scrub = %v, want damage", table, damage, err)
			}
		}
		f("other", "no values", func(w *rows.Writer) error { w.Table("other"); return nil })

		for k := range storedValues(t, clean) {
			table := k.table
			if tested[table] {
				continue
			}
			tested[table] = true
			keys, values := storedBlocks(t, db, table)

			f(table, "no table", func(w *rows.Writer) error { return w.Tx.DeleteBucket([]byte(table)) })
			f(table, "a flipped digest", func(w *rows.Writer) error { return w.Table(table).SetSequence(w.Table(table).Sequence() ^ 8) })

			// The digest is right after these changes.
			f(table, "a flipped bit", func(w *rows.Writer) error { w.PutSealed(table, keys[0], flipBit(values[0])); return nil })
			if rows.InBlocks(table) {
				f(table, "no first block", func(w *rows.Writer) error { w.Delete(table, keys[0]); return nil })
			}
		}
	}
}
