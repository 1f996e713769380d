package archive

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// The table of hashes finds a metric or node by its name. An entry is written before its metric or node
// is archived, and is never removed. The caller must compare the names of the numbers that it gets.

// Kind distinguishes the names of metrics from the IDs of nodes.
type Kind int64

// The kinds of name.
const (
	KindMetric Kind = iota
	KindNode
)

// Hash is the first 64 bits of the SHA-256 of a name. The key of a metric's layout record begins with the
// same bits, so the table finds these records too, and lists them in the order of their keys.
type Hash uint64

// HashOf returns the hash of a name.
func HashOf(name string) Hash {
	sum := sha256.Sum256(append(make([]byte, 0, 512), name...)) // a conversion would allocate
	return Hash(binary.BigEndian.Uint64(sum[:]))
}

// HashOfLayoutKey returns the hash of the metric that a layout record belongs to.
func HashOfLayoutKey(key [16]byte) Hash { return Hash(binary.BigEndian.Uint64(key[:])) }

func (h Hash) key(kind Kind) rows.Key {
	return rows.Key{Start: int64(kind), Metric: uint32(h >> 32), Node: uint32(h)}
}

// HashedName is an entry of the table of hashes.
type HashedName struct {
	Hash   Hash
	Number uint32
}

// SortByHash puts names into the order in which AddHash writes the fewest pages.
func SortByHash(names []HashedName) {
	slices.SortFunc(names, func(a, b HashedName) int { return cmp.Compare(a.Hash, b.Hash) })
}

// readNumbers decodes a value of the table, which is a sequence of uvarints.
func readNumbers(r *binread.Reader) (numbers []uint32) {
	for len(r.Rest) > 0 && r.Err == nil {
		numbers = append(numbers, readNumber(r, "number"))
	}
	return numbers
}

// FindHash returns the numbers that have a hash. There is rarely more than one.
func (a Archive) FindHash(kind Kind, h Hash) (numbers []uint32, err error) {
	_, err = a.read(rows.TableArchivedHashes, h.key(kind), func(r *binread.Reader) { numbers = readNumbers(r) })
	return numbers, err
}

// AddHash adds an entry, unless the table has it.
func (a Archive) AddHash(kind Kind, name HashedName) error {
	numbers, err := a.FindHash(kind, name.Hash)
	if err != nil || slices.Contains(numbers, name.Number) {
		return err
	}

	var value []byte
	for _, n := range append(numbers, name.Number) {
		value = binary.AppendUvarint(value, uint64(n))
	}
	a.Rows.Blocks(rows.TableArchivedHashes).Put(name.Hash.key(kind), value)
	return nil
}

// EachHash calls visit for all entries of a kind in the order of their hashes, until it returns an error.
func (a Archive) EachHash(kind Kind, visit func(HashedName) error) error {
	var visitErr error
	err := a.each(rows.TableArchivedHashes, rows.Key{Start: int64(kind)}, func(k rows.Key, r *binread.Reader) bool {
		for _, n := range readNumbers(r) {
			if visitErr == nil && r.Err == nil {
				visitErr = visit(HashedName{Hash(k.Metric)<<32 | Hash(k.Node), n})
			}
		}
		return visitErr == nil
	})
	return cmp.Or(err, visitErr)
}
