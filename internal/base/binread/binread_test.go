package binread

import (
	"bytes"
	"encoding/binary"
	"math"
	"reflect"
	"strings"
	"testing"
)

// record has one field of each kind.
type record struct {
	kind   byte
	count  uint64
	offset int64
	name   []byte
	hash   uint64
}

const sample = "\x07" + "\xac\x02" + "\x05" + "\x02ab" + "\x00\x00\x00\x00\x00\x00\x01\x02"

func readRecord(r *Reader) record {
	return record{r.Byte("kind"), r.Uvarint("count"), r.Varint("offset"), r.Bytes("name", 4), r.Uint64("hash")}
}

func (x record) encode() []byte {
	b := binary.AppendVarint(binary.AppendUvarint([]byte{x.kind}, x.count), x.offset)
	b = append(binary.AppendUvarint(b, uint64(len(x.name))), x.name...)
	return binary.BigEndian.AppendUint64(b, x.hash)
}

func TestReader_DecodesWithoutAllocating(t *testing.T) {
	input := []byte(sample)
	var got record
	allocs := testing.AllocsPerRun(10, func() { got = readRecord(&Reader{Rest: input}) })
	if want := (record{7, 300, -3, []byte("ab"), 258}); !reflect.DeepEqual(got, want) || allocs != 0 {
		t.Errorf("read %+v with %v allocations, want %+v with none", got, allocs, want)
	}
	if cap(got.name) != 2 {
		t.Errorf("cap(name) = %d, want 2", cap(got.name))
	}
}

func TestReader_ReportsTheFirstError(t *testing.T) {
	f := func(input, want string) {
		t.Helper()
		r := Reader{Rest: []byte(input)}
		readRecord(&r)
		if err := r.Done(); err == nil || err.Error() != want {
			t.Errorf("Done after %x = %v, want %q", input, err, want)
		}
		if got := readRecord(&r); !reflect.DeepEqual(got, record{}) {
			t.Errorf("read %+v after an error, want zeros", got)
		}
	}
	f("", "kind: need 1 bytes, but only 0 are left")
	f("\x07\x80", "count: varint is truncated or too large")
	f("\x07"+strings.Repeat("\xff", 9)+"\x02", "count: varint is truncated or too large")
	f("\x07\x81\x00", "count: varint is not in its shortest form")
	f("\x07\x01\x80\x00", "offset: varint is not in its shortest form")
	f("\x07\x01\x01\x05abcde", "name: 5 exceeds the limit of 4")
	f("\x07\x01\x01\x04abc", "name: need 4 bytes, but only 3 are left")
	f(sample[:len(sample)-1], "hash: need 8 bytes, but only 7 are left")
	f(sample+"xy", "2 unexpected bytes after the last field")
}

func TestReader_AllowOverlong(t *testing.T) {
	r := Reader{Rest: []byte{0x81, 0}, AllowOverlong: true}
	if got := r.Uvarint("n"); got != 1 || r.Done() != nil {
		t.Errorf("Uvarint = %d, %v, want 1", got, r.Err)
	}
}

// FuzzReader checks that a strict Reader accepts exactly the output of encoding/binary.
func FuzzReader(f *testing.F) {
	f.Add([]byte(sample))
	f.Add([]byte("\x07\x81\x00" + sample[3:]))
	f.Add(record{count: math.MaxUint64, offset: math.MinInt64}.encode())
	f.Fuzz(func(t *testing.T, input []byte) {
		strict, lenient := Reader{Rest: input}, Reader{Rest: input, AllowOverlong: true}
		got, want := readRecord(&strict), readRecord(&lenient)
		canonical := lenient.Done() == nil && bytes.Equal(want.encode(), input)
		if err := strict.Done(); (err == nil) != canonical || canonical && !reflect.DeepEqual(got, want) {
			t.Errorf("read %x as %+v, %v; canonical: %v, want %+v", input, got, err, canonical, want)
		}
	})
}
