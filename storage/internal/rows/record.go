package rows

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
)

// Every stored value ends in a CRC-32C. It also covers the names of table and key, so that a
// value which turns up under another key is found out too:
//
//	+---------------------------+-----------------------------------+
//	| payload                   | CRC-32C of table . key . payload, |
//	|                           | u32 little endian                 |
//	+---------------------------+-----------------------------------+
const checksumSize = 4

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var (
	// ErrMissing says that a record is not there which others rely on.
	ErrMissing = errors.New("the record is missing")
	// ErrNoTable says that a table is not there which every file has.
	ErrNoTable = errors.New("the table is missing")
	// ErrOrder says that a key does not come behind the one before it.
	ErrOrder = errors.New("keys out of order")

	errChecksum = errors.New("wrong checksum")
)

// checksum covers what the seal of a payload covers.
func checksum(table string, key, payload []byte) uint32 {
	sum := ^uint32(0)
	for i := range len(table) { // crc32.Update would copy the name to the heap, for every row
		sum = castagnoli[byte(sum)^table[i]] ^ sum>>8
	}
	sum = crc32.Update(^sum, castagnoli, key)
	return crc32.Update(sum, castagnoli, payload)
}

// Seal appends the checksum to a payload.
func Seal(table string, key, payload []byte) []byte {
	return binary.LittleEndian.AppendUint32(payload, checksum(table, key, payload))
}

// Unseal returns the payload of a sealed value, which it shares memory with.
func Unseal(table string, key, value []byte) ([]byte, error) {
	if value == nil {
		return nil, ErrMissing
	}
	if len(value) < checksumSize {
		return nil, errors.New("shorter than its checksum")
	}
	payload := value[:len(value)-checksumSize]
	if binary.LittleEndian.Uint32(value[len(payload):]) != checksum(table, key, payload) {
		return nil, errChecksum
	}
	return payload, nil
}

// AppendBytes appends the length of s and s, for binread.Reader.Bytes.
func AppendBytes[B ~string | ~[]byte](b []byte, s B) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// KeyText writes a key for people. A damaged page may claim one of a gigabyte.
func KeyText(key []byte) string {
	if len(key) > maxKeyText {
		return fmt.Sprintf("%x… of %d bytes", key[:maxKeyText], len(key))
	}
	return fmt.Sprintf("%x", key)
}

// maxKeyText is longer than any key that is not damaged.
const maxKeyText = 32
