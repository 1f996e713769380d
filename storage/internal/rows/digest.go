package rows

import (
	"encoding/binary"
	"errors"
	"strings"

	"go.etcd.io/bbolt"
)

// Digest summarises all values of a table. It reveals a lost disk write, which leaves older values
// with valid checksums:
//
//	1 + 2 * (sum of the values' checksums), modulo 2^64
//
// It is stored as the sequence number of the bbolt bucket, and so on the page that lists the tables.
// A write adjusts it by the difference between the old and the new checksum, so overwriting an
// outdated value does not hide the loss. An even number means that the table has no digest.
type Digest uint64

const (
	digestNotStarted Digest = 0
	emptyDigest      Digest = 1
	digestOmitted    Digest = 2
)

// maxBlocksToStartDigest is the size above which an existing table of sketch rows gets no digest.
// With a larger value, the first flush after an upgrade would read more of the file.
const maxBlocksToStartDigest = 8192

var errDigest = errors.New("the table's digest is wrong: records are outdated or missing, as after a lost disk write")

func (d Digest) exists() bool { return d%2 == 1 }

// digestTerm returns the share of a stored value, which may be nil, in its table's digest.
func digestTerm(value []byte) Digest {
	if len(value) < checksumSize {
		return 0
	}
	return 2 * Digest(binary.LittleEndian.Uint32(value[len(value)-checksumSize:]))
}

// HoldsSketches reports whether a table holds node rows or fleet rows.
func HoldsSketches(table string) bool {
	return strings.HasPrefix(table, PrefixNodes) || strings.HasPrefix(table, PrefixFleet)
}

// StartDigests computes the digests of the tables that are new, or were written by an earlier
// release. Such a release must not write the file afterwards.
func (w *Writer) StartDigests() {
	w.setFirstError("digests", w.Tx.ForEach(func(name []byte, t *bbolt.Bucket) error {
		if t == nil || Digest(t.Sequence()) != digestNotStarted {
			return nil
		}
		d, count, cursor := emptyDigest, 0, t.Cursor()
		for key, value := cursor.First(); key != nil; key, value = cursor.Next() {
			if count++; count > maxBlocksToStartDigest && HoldsSketches(string(name)) {
				return t.SetSequence(uint64(digestOmitted))
			}
			d += digestTerm(value)
		}
		return t.SetSequence(uint64(d))
	}))
}

// CheckDigest compares a table with its digest, if it has one.
func CheckDigest(t *bbolt.Bucket) error {
	if t == nil || !Digest(t.Sequence()).exists() {
		return nil
	}
	d, cursor := emptyDigest, t.Cursor()
	for key, value := cursor.First(); key != nil; key, value = cursor.Next() {
		d += digestTerm(value)
	}
	return d.compare(t)
}

// compare returns an error if a table has a digest other than d.
func (d Digest) compare(t *bbolt.Bucket) error {
	if stored := Digest(t.Sequence()); stored.exists() && stored != d {
		return errDigest
	}
	return nil
}

// setValue stores a value, or deletes it if it is nil, and updates the digest.
func setValue(t *bbolt.Bucket, key, value []byte) error {
	var old []byte
	if Digest(t.Sequence()).exists() {
		old = t.Get(key)
	}
	return replaceValue(t, key, old, value)
}

// replaceValue is setValue for a key whose old value is known. All writes use it.
func replaceValue(t *bbolt.Bucket, key, old, value []byte) error {
	if d := Digest(t.Sequence()); d.exists() {
		if err := t.SetSequence(uint64(d - digestTerm(old) + digestTerm(value))); err != nil {
			return err
		}
	}
	if value == nil {
		return t.Delete(key)
	}
	return t.Put(key, value)
}
