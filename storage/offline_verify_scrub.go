package storage

import (
	"errors"
	"os"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// scrub checks the pages, checksums and digests of a file in one pass, and decodes only the meta table. It adds its
// first finding to the report, and returns an error only if the file cannot be checked.
//
// It misses three kinds of lost writes, which the full check finds by comparing the tables:
//   - those in a table without a digest, which lacksDigest reports;
//   - those that undo a small table together with the digest stored beside it;
//   - those that keep the digest. A CRC is linear, so equal changes to very regular records can cancel in its sum.
func (v *verifier) scrub(tx *bbolt.Tx, file *os.File) (lacksDigest bool, err error) {
	// A corrupt value does not end the scan, because a later page may show that writes must halt.
	var corrupt *DamagedError
	scrubbers := make(map[string]*rows.Scrubber)
	err = boltfile.ScanPages(tx, file, v.checkAborted, func(table string) boltfile.ValueVisitor {
		scrubber := rows.NewScrubber(table)
		scrubbers[table] = scrubber

		return func(key, value []byte) {
			if err := scrubber.Add(key, value); err != nil && corrupt == nil {
				corrupt = newDamagedError(table, "key "+rows.KeyText(key), err)
			}
		}
	})

	switch {
	case v.abortErr != nil:
		return false, v.abortErr
	case fileops.IsSystemError(err):
		return false, err
	case err != nil:
		err = newDamagedError("all", "pages", err)
	case corrupt != nil:
		err = corrupt
	default:
		lacksDigest, err = checkScrubbedTables(tx, scrubbers)
	}

	if damage, ok := errors.AsType[*DamagedError](err); ok {
		v.addCorruptRecord(damage)
		return false, nil
	}
	return lacksDigest, err
}

// checkScrubbedTables compares the tables with their digests. The list of tables has no checksum, so it is
// compared with the state.
func checkScrubbedTables(tx *bbolt.Tx, scrubbers map[string]*rows.Scrubber) (lacksDigest bool, _ error) {
	var l loadedFile
	if err := l.readMeta(tx); err != nil {
		return false, err
	}

	if err := l.checkTableNames(tx); err != nil {
		return false, err
	}

	err := tx.ForEach(func(name []byte, t *bbolt.Bucket) error {
		table := string(name)
		hasDigest, err := scrubbers[table].Finish(t)
		if err != nil {
			return newDamagedError(table, "all", err)
		}
		lacksDigest = lacksDigest || !hasDigest
		return nil
	})
	return lacksDigest, err
}
