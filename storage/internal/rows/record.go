package rows

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
)

// Every stored value ends in a CRC-32C. It also covers the table name and the key, so that a
// value stored under the wrong key is detected too:
//
//	+---------------------------+-----------------------------------+
//	| payload                   | CRC-32C of table . key . payload, |
//	|                           | u32 little endian                 |
//	+---------------------------+-----------------------------------+
const checksumSize = 4

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var (
	// ErrMissing means that a record is absent although other records imply that it exists.
	ErrMissing = errors.New("the record is missing")
	// ErrNoTable means that a required table is absent.
	ErrNoTable = errors.New("the table is missing")
	// ErrOrder means that a key is not greater than the previous one.
	ErrOrder = errors.New("keys out of order")

	errChecksum = errors.New("wrong checksum")
)

// checksum returns the CRC-32C of a table name, key and payload.
func checksum(table string, key, payload []byte) uint32 {
	sum := ^uint32(0)
	for i := range len(table) { // crc32.Update would copy the name to the heap, for every row
		sum = castagnoli[byte(sum)^table[i]] ^ sum>>8
	}
	sum = crc32.Update(^sum, castagnoli, key)
	return crc32.Update(sum, castagnoli, payload)
}

// AppendChecksum appends the checksum to a payload.
func AppendChecksum(table string, key, payload []byte) []byte {
	return binary.LittleEndian.AppendUint32(payload, checksum(table, key, payload))
}

// VerifyChecksum verifies the checksum of a value and returns its payload, which aliases value.
func VerifyChecksum(table string, key, value []byte) ([]byte, error) {
	if value == nil {
		return nil, ErrMissing
	}
	if len(value) < checksumSize {
		return nil, errors.New("value is shorter than its checksum")
	}
	payload := value[:len(value)-checksumSize]
	if binary.LittleEndian.Uint32(value[len(payload):]) != checksum(table, key, payload) {
		return nil, errChecksum
	}
	return payload, nil
}

// KeyText formats a key for error messages. It truncates long keys, because a corrupt page may
// claim a key of a gigabyte.
func KeyText(key []byte) string {
	if len(key) > maxKeyTextBytes {
		return fmt.Sprintf("%x… of %d bytes", key[:maxKeyTextBytes], len(key))
	}
	return fmt.Sprintf("%x", key)
}

// maxKeyTextBytes is how many bytes of a key KeyText shows. It exceeds the length of any valid key.
const maxKeyTextBytes = 32
