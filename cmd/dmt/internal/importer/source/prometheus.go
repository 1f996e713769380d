package source

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"net/http"
	"slices"
	"strings"

	"github.com/klauspost/compress/snappy"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/distributed-median-tracker/dmt/internal/base/wire"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxFrameBytes bounds a frame of remote read, and a line of an export. Prometheus ends a frame after
	// 1 MiB by default.
	maxFrameBytes = 8 << 20

	chunkHeaderBytes = 2 // the number of samples
)

var errBrokenStream = errors.New("the response is cut short or damaged; check the log of the source")

// readChunks reads by the remote read protocol, in streamed chunks. Unlike the other ways to read, it has
// the stale markers and the native histograms of all versions, and no limit on samples.
func (s *Source) readChunks(ctx context.Context, selectors []Selector, span window.Span, visit func(Series) error) error {
	header := http.Header{
		"Content-Type":                     {"application/x-protobuf"},
		"Content-Encoding":                 {"snappy"},
		"Accept-Encoding":                  {"identity"}, // chunks are compressed already
		"X-Prometheus-Remote-Read-Version": {"0.1.0"},
	}
	body := snappy.Encode(nil, s.encodeReadRequest(selectors, span))

	return s.client.Stream(ctx, "read", header, body, func(contentType string, r io.Reader) error {
		if !strings.HasPrefix(contentType, "application/x-streamed-protobuf") {
			return fmt.Errorf("%s answers a remote read with %.80q instead of streamed chunks; check the URL", s.client, contentType)
		}
		return decodeFrames(r, visit)
	})
}

// encodeReadRequest returns a request with one query for each selector:
//
//	message ReadRequest { repeated Query queries = 1; repeated ResponseType accepted_response_types = 2; }
//	message Query { int64 start_timestamp_ms = 1; int64 end_timestamp_ms = 2; repeated LabelMatcher matchers = 3; }
//	message LabelMatcher { Type type = 1; string name = 2; string value = 3; }
func (s *Source) encodeReadRequest(selectors []Selector, span window.Span) (request wire.Message) {
	const streamedChunks = 1

	for _, selector := range selectors {
		query := wire.Message{}.Varint(1, uint64(span.From*1000+1)).Varint(2, uint64(span.To*1000))
		for _, m := range selector {
			// Prometheus adds its external labels only after it has selected the series.
			if _, isExternal := s.externalLabels[m.Name]; !isExternal {
				query = query.Bytes(3, wire.Message{}.Varint(1, uint64(m.Type)).Text(2, m.Name).Text(3, m.Value))
			}
		}
		request = request.Bytes(1, query)
	}
	return request.Varint(2, streamedChunks)
}

// decodeFrames reads frames until the input ends:
//
//	+---------------+---------------+---------------------+
//	| size, uvarint | CRC-32C, 4 BE | ChunkedReadResponse |
//	+---------------+---------------+---------------------+
//
//	message ChunkedReadResponse { repeated ChunkedSeries chunked_series = 1; }
//
// After a failure, Prometheus appends a plain text, which is no valid frame.
func decodeFrames(from io.Reader, visit func(Series) error) error {
	r := bufio.NewReaderSize(from, 64<<10)
	table := crc32.MakeTable(crc32.Castagnoli)
	var builder labels.ScratchBuilder
	var frame []byte
	for {
		size, err := binary.ReadUvarint(r)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil || size > maxFrameBytes {
			return errBrokenStream
		}

		frame = slices.Grow(frame[:0], crc32.Size+int(size))[:crc32.Size+size]
		if _, err := io.ReadFull(r, frame); err != nil || binary.BigEndian.Uint32(frame) != crc32.Checksum(frame[crc32.Size:], table) {
			return errBrokenStream
		}

		err = wire.EachField(frame[crc32.Size:], func(f wire.Field) error {
			if f.Number != 1 {
				return nil
			}
			series, err := decodeSeries(f.Bytes, &builder)
			if err != nil {
				return fmt.Errorf("decode the response to a remote read: %w", err)
			}
			return visit(series)
		})
		if err != nil {
			return err
		}
	}
}

// decodeSeries returns a series that shares no memory with b:
//
//	message ChunkedSeries { repeated Label labels = 1; repeated Chunk chunks = 2; }
//	message Label { string name = 1; string value = 2; }
//	message Chunk { int64 min_time_ms = 1; int64 max_time_ms = 2; Encoding type = 3; bytes data = 4; }
func decodeSeries(b []byte, builder *labels.ScratchBuilder) (s Series, _ error) {
	builder.Reset()
	err := wire.EachField(b, func(outer wire.Field) error {
		if outer.Number > 2 {
			return nil
		}
		var f [5]wire.Field
		if err := wire.ReadFields(outer.Bytes, f[:]); err != nil {
			return err
		}

		if outer.Number == 1 {
			builder.Add(string(f[1].Bytes), string(f[2].Bytes))
			return nil
		}
		if f[3].Varint > math.MaxUint8 || len(f[4].Bytes) < chunkHeaderBytes {
			return errors.New("invalid chunk")
		}
		data, err := chunkenc.FromData(chunkenc.Encoding(f[3].Varint), bytes.Clone(f[4].Bytes))
		s.Chunks = append(s.Chunks, Chunk{int64(f[1].Varint), int64(f[2].Varint), data})
		return err
	})

	builder.Sort()
	s.Labels = builder.Labels()
	return s, err
}
