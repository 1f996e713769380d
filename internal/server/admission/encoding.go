package admission

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// gRPC and Connect streaming put an envelope before each message:
//
//	0       1                     5
//	+-------+---------------------+---------+
//	| flags | length (big endian) | message |
//	+-------+---------------------+---------+
const (
	envelopeBytes  = 5
	compressedFlag = 1
)

// bodyEncoding describes the framing and compression of a request body.
type bodyEncoding struct {
	envelopeSizeBytes int64 // size of the prefix before each gRPC or Connect stream message; 0 for other protocols
	compression       string
	header            string // the header that declares the compression
}

// extractEncoding returns the body encoding that the header declares. It removes a gzip declaration
// from the header, so that no handler decompresses data outside the memory budget.
func extractEncoding(h http.Header) bodyEncoding {
	e, name := bodyEncoding{}, "Content-Encoding"
	switch contentType := strings.ToLower(strings.TrimSpace(h.Get("Content-Type"))); {
	case strings.HasPrefix(contentType, "application/grpc"):
		e.envelopeSizeBytes, name = envelopeBytes, "Grpc-Encoding"
	case strings.HasPrefix(contentType, "application/connect+"):
		e.envelopeSizeBytes, name = envelopeBytes, "Connect-Content-Encoding"
	}
	e.header = name
	if e.compression = strings.ToLower(h.Get(name)); e.compression == "gzip" {
		h.Del(name)
	}
	return e
}

// DeclaredCompression returns the compression that the sender of r has declared, in lower case. It returns "gzip"
// although admission control has removed that from the header.
func DeclaredCompression(r *http.Request) string {
	if res, ok := r.Context().Value(requestResourcesKey{}).(*requestResources); ok {
		return res.compression
	}
	return strings.ToLower(r.Header.Get("Content-Encoding"))
}

// isGzip reports whether the message in b is compressed with gzip.
func (e bodyEncoding) isGzip(b *bodyBuffer) bool {
	return e.compression == "gzip" && b.sizeBytes > e.envelopeSizeBytes && (e.envelopeSizeBytes == 0 || b.chunks[0][0] == compressedFlag)
}

// declaredDecompressedSize returns the size that a body claims to have after decompression, capped
// at api.MaxRequestBytes. The claim is reliable for snappy, whose decoder enforces it. For gzip it
// can be too low: a body may consist of several gzip streams, and only the last one's size is read.
func (e bodyEncoding) declaredDecompressedSize(b *bodyBuffer) int64 {
	var size uint64
	var field [binary.MaxVarintLen64]byte
	switch {
	case e.isGzip(b):
		b.copyAt(field[:], max(0, b.sizeBytes-4))
		size = uint64(binary.LittleEndian.Uint32(field[:]))
	case e.compression == "snappy":
		// a malformed length is rejected later, by the snappy decoder
		size, _ = binary.Uvarint(field[:b.copyAt(field[:], 0)])
	}
	return int64(min(max(size, uint64(b.sizeBytes)), api.MaxRequestBytes))
}

var gzipReaderPool = sync.Pool{New: func() any { return new(gzip.Reader) }}

// decompress replaces a gzip-compressed message in b with its decompressed content. If the content
// exceeds limit, decompress fails with errTooLong and leaves b unchanged.
func (e bodyEncoding) decompress(b *bodyBuffer, limit int64) error {
	if !e.isGzip(b) {
		return nil
	}
	compressedBytes := b.sizeBytes - e.envelopeSizeBytes
	if e.envelopeSizeBytes > 0 && int64(binary.BigEndian.Uint32(b.chunks[0][1:])) != compressedBytes {
		return errors.New("the body must contain exactly one message")
	}
	z := gzipReaderPool.Get().(*gzip.Reader)
	defer gzipReaderPool.Put(z)
	if err := z.Reset(io.NewSectionReader(b, e.envelopeSizeBytes, compressedBytes)); err != nil {
		return fmt.Errorf("%s says gzip, but the body is not: %w", e.header, err)
	}
	var plain bodyBuffer
	if err := plain.fillFrom(io.MultiReader(bytes.NewReader(make([]byte, e.envelopeSizeBytes)), z), e.envelopeSizeBytes+limit); err != nil {
		plain.free()
		return fmt.Errorf("decompress the body, which must be whole gzip streams: %w", err)
	}
	if e.envelopeSizeBytes > 0 {
		binary.BigEndian.PutUint32(plain.chunks[0][1:], uint32(plain.sizeBytes-e.envelopeSizeBytes))
	}
	b.free()
	*b = plain
	return nil
}
