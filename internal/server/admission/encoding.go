package admission

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// gRPC and the streams of Connect put an envelope before each message:
//
//	0       1                     5
//	+-------+---------------------+---------+
//	| flags | length (big endian) | message |
//	+-------+---------------------+---------+
const (
	envelopeBytes  = 5
	compressedFlag = 1
)

// encoding is the framing and compression of a body.
type encoding struct {
	prefixBytes int64 // envelopeBytes or 0
	compression string
}

// takeEncoding returns the encoding of a request. It removes gzip from the header, so
// that no handler decompresses bytes that were not charged.
func takeEncoding(h http.Header) encoding {
	e, name := encoding{}, "Content-Encoding"
	switch contentType := strings.ToLower(strings.TrimSpace(h.Get("Content-Type"))); {
	case strings.HasPrefix(contentType, "application/grpc"):
		e.prefixBytes, name = envelopeBytes, "Grpc-Encoding"
	case strings.HasPrefix(contentType, "application/connect+"):
		e.prefixBytes, name = envelopeBytes, "Connect-Content-Encoding"
	}
	if e.compression = h.Get(name); e.compression == "gzip" {
		h.Del(name)
	}
	return e
}

// isGzip reports whether the message in b is compressed with gzip.
func (e encoding) isGzip(b *buffer) bool {
	return e.compression == "gzip" && b.size > e.prefixBytes && (e.prefixBytes == 0 || b.chunks[0][0] == compressedFlag)
}

// declaredSize returns the decompressed size that b declares, at most
// api.MaxRequestBytes. Snappy enforces its declaration. That of gzip can be too low,
// because it covers only the last of several concatenated streams.
func (e encoding) declaredSize(b *buffer) int64 {
	var size uint64
	var field [binary.MaxVarintLen64]byte
	switch {
	case e.isGzip(b):
		b.copyAt(field[:], max(0, b.size-4))
		size = uint64(binary.LittleEndian.Uint32(field[:]))
	case e.compression == "snappy":
		size, _ = binary.Uvarint(field[:b.copyAt(field[:], 0)]) // the decoder rejects a malformed length
	}
	return int64(min(max(size, uint64(b.size)), api.MaxRequestBytes))
}

var gzipReaders = sync.Pool{New: func() any { return new(gzip.Reader) }}

// decompress replaces a gzip-compressed message in b by its content. If that exceeds
// limit, it fails with errTooLong and leaves b unchanged.
func (e encoding) decompress(b *buffer, limit int64) error {
	if !e.isGzip(b) {
		return nil
	}
	compressedBytes := b.size - e.prefixBytes
	if e.prefixBytes > 0 && int64(binary.BigEndian.Uint32(b.chunks[0][1:])) != compressedBytes {
		return errors.New("not exactly one message")
	}
	z := gzipReaders.Get().(*gzip.Reader)
	defer gzipReaders.Put(z)
	if err := z.Reset(io.NewSectionReader(b, e.prefixBytes, compressedBytes)); err != nil {
		return err
	}
	var plain buffer
	if err := plain.fill(io.MultiReader(bytes.NewReader(make([]byte, e.prefixBytes)), z), e.prefixBytes+limit); err != nil {
		plain.free()
		return err
	}
	if e.prefixBytes > 0 {
		binary.BigEndian.PutUint32(plain.chunks[0][1:], uint32(plain.size-e.prefixBytes))
	}
	b.free()
	*b = plain
	return nil
}
