package storage

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/dedup"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// loadFile loads a state file. It first creates the tables if the file is empty.
func loadFile(g *boltfile.File) (*loadedFile, error) {
	l, empty := new(loadedFile), false
	err := g.Read(func(tx *bbolt.Tx) error {
		name, _ := tx.Cursor().First()
		empty = name == nil && tx.ID() <= 1 // after a commit, a file without tables is damaged
		return nil
	})
	if empty {
		err = fileops.Guard(func() error { return g.Update(createTables) })
	}
	if err != nil {
		return nil, err
	}
	return l, g.Read(l.read)
}

func createTables(tx *bbolt.Tx) error {
	for _, name := range []string{rows.TableMeta, rows.TableMetrics, rows.TableNodes, rows.TableProducers} {
		if _, err := tx.CreateBucket([]byte(name)); err != nil {
			return err
		}
	}
	w := newRowWriter(tx)
	w.CreateBlocks(rows.TableSeries)
	w.Put(rows.TableMeta, []byte(metaKeyFormat), appendFormat(nil, 0))
	w.Put(rows.TableMeta, []byte(metaKeyState), new(state).append(nil))
	// Write empty values, so that a missing key always means corruption.
	w.Put(rows.TableMeta, []byte(metaKeyCluster), nil)
	w.Put(rows.TableMeta, []byte(metaKeyConfiguration), nil)
	dedup.NewStored(dedup.NewTable()).Write(w)
	return w.Err
}

// readMeta reads the records of the meta table.
func (l *loadedFile) readMeta(tx *bbolt.Tx) error {
	if tx.Bucket([]byte(rows.TableMeta)) == nil {
		return errNoMetaTable
	}
	_, err := readFormat(tx) // check the format first: a newer one may change any other record
	if err != nil {
		return err
	}

	if l.state, err = readState(tx); err != nil {
		return err
	}
	if l.cluster, err = readCluster(tx); err != nil {
		return err
	}
	if n := len(l.state.rolledUpUntil); n != len(l.cluster.Tiers) {
		return newDamagedError(rows.TableMeta, metaKeyState, fmt.Errorf("record has %d tiers, want %d", n, len(l.cluster.Tiers)))
	}

	if l.raftConfig, err = readConfiguration(tx); err != nil {
		return err
	}
	l.raftConfig.encoded = append([]byte(nil), l.raftConfig.encoded...)

	required := []string{rows.TableMetrics, rows.TableNodes, rows.TableSeries, rows.TableProducers}
	if l.state.archive.exists() {
		required = append(required, archive.Tables()...)
	}
	for _, table := range required {
		if tx.Bucket([]byte(table)) == nil {
			return newDamagedError(table, "all", rows.ErrNoTable)
		}
	}
	return nil
}

// read loads everything except the sketch rows and the archived part of the catalogue.
func (l *loadedFile) read(tx *bbolt.Tx) (err error) {
	if err := l.readMeta(tx); err != nil {
		return err
	}
	if err := l.readCatalogue(tx); err != nil {
		return err
	}
	if l.storedProducers, err = readProducers(tx); err != nil {
		return err
	}
	if l.marks, err = marks.Load(tx, l.state.markCount, damagedRecord); err != nil {
		return err
	}
	if l.state.pendingList, err = readPendingList(tx, l.state.pendingRowCount); err != nil {
		return err
	}

	// The other tables grow with the history, and are left to the verification.
	growing := []string{rows.TableNodes, rows.TableSeries, rows.TableLiveness, rows.TableGaps, rows.TableDeletes}
	return checkDigests(tx, func(table string) bool {
		return !l.state.archive.exists() || !slices.Contains(growing, table) && !strings.HasPrefix(table, rows.PrefixArchive)
	})
}

// checkDigests checks the digests of the chosen tables, except those of sketch rows.
func checkDigests(tx *bbolt.Tx, isChosen func(table string) bool) error {
	return tx.ForEach(func(name []byte, t *bbolt.Bucket) error {
		if rows.HoldsSketches(string(name)) || !isChosen(string(name)) {
			return nil
		}
		if err := rows.CheckDigest(t); err != nil {
			return newDamagedError(string(name), "all", err)
		}
		return nil
	})
}

// readIndexAndProducers loads these parts of a closed file, as far as they are readable.
func (l *loadedFile) readIndexAndProducers(path string) error {
	file, err := boltfile.OpenToRead(path)
	if err == nil {
		err = file.Check()
	}
	if err != nil {
		return err
	}
	err = file.Read(func(tx *bbolt.Tx) error {
		s, err := readState(tx)
		if err != nil {
			return err
		}
		l.state.index, l.state.term = s.index, s.term
		producers, err := readProducers(tx)
		if err == nil {
			l.storedProducers = producers
		}
		return err
	})
	return errors.Join(err, file.Close())
}

func readProducers(tx *bbolt.Tx) (*dedup.Stored, error) {
	read := func(key []byte) ([]byte, error) { return readChecksummedValue(tx, rows.TableProducers, key) }
	return dedup.Load(read, damagedIn(rows.TableProducers))
}
