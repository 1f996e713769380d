package rows

import (
	"errors"

	"go.etcd.io/bbolt"
)

var (
	errPreviousBlockMissing = errors.New("the previous block is missing")
	errLastBlockMissing     = errors.New("the last block is missing")
)

// Scrubber checks the checksums of a table, its chain of blocks and its digest. It decodes no record.
type Scrubber struct {
	table    string
	inBlocks bool
	digest   Digest
	previous Key // of the last block
}

// NewScrubber returns a scrubber for one pass over a table.
func NewScrubber(table string) *Scrubber {
	return &Scrubber{table: table, inBlocks: InBlocks(table), digest: emptyDigest, previous: firstKey}
}

// Add checks the next stored value in key order. An error ends the pass.
func (s *Scrubber) Add(key, value []byte) error {
	s.digest += digestTerm(value)
	if !s.inBlocks {
		_, err := VerifyChecksum(s.table, key, value)
		return err
	}

	eb, err := parseEncodedBlock(s.table, key, value)
	if err != nil {
		return err
	}
	if eb.previousBlockKey != s.previous {
		return errPreviousBlockMissing
	}
	s.previous = eb.key
	return nil
}

// Finish checks that the added values are all those of t, and current. That is certain only if hasDigest is true.
func (s *Scrubber) Finish(t *bbolt.Bucket) (hasDigest bool, _ error) {
	if s.inBlocks && s.previous != lastKey {
		return false, errLastBlockMissing
	}
	return Digest(t.Sequence()).exists(), s.digest.compare(t)
}
