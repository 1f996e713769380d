package compare

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// encodedBatch returns the ingest request that a client sends for the given number of nodes, with
// one sketch per node.
func encodedBatch(tb testing.TB, nodes, values int) []byte {
	b := &dmtv1.Batch{Producer: make([]byte, 16), Seq: 1000, SeenMs: 1_790_000_000_000, ClusterId: "0123456789abcdef"}
	for i := range nodes {
		data, err := dmtSketchOf(7, lognormal(uint64(i), values)).MarshalBinary()
		if err != nil {
			tb.Fatal(err)
		}
		b.Entries = append(b.Entries, &dmtv1.Entry{
			Metric: `http_request_latency_us{route="/api/v1"}`,
			Node:   fmt.Sprintf("web-%04d.eu-west-1.example.com", i), Start: 1_790_000_000, Sketch: data,
		})
	}
	raw, err := proto.Marshal(&dmtv1.IngestRequest{Batches: []*dmtv1.Batch{b}})
	if err != nil {
		tb.Fatal(err)
	}
	return raw
}

// codec compresses and decompresses as a client and a server would, reusing its state between
// requests.
type codec struct {
	name       string
	compress   func(raw []byte) []byte
	decompress func(packed []byte) ([]byte, error)
}

func newGzipCodec(tb testing.TB, level int) codec {
	var out bytes.Buffer
	z, err := gzip.NewWriterLevel(&out, level)
	if err != nil {
		tb.Fatal(err)
	}
	var r gzip.Reader
	return codec{
		name: fmt.Sprint("gzip ", level),
		compress: func(raw []byte) []byte {
			out.Reset()
			z.Reset(&out)
			if _, err := z.Write(raw); err != nil {
				tb.Fatal(err)
			}
			if err := z.Close(); err != nil {
				tb.Fatal(err)
			}
			return out.Bytes()
		},
		decompress: func(packed []byte) ([]byte, error) {
			if err := r.Reset(bytes.NewReader(packed)); err != nil {
				return nil, err
			}
			return io.ReadAll(&r)
		},
	}
}

func newZstdCodec(tb testing.TB, level zstd.EncoderLevel) codec {
	z, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(level), zstd.WithEncoderConcurrency(1))
	if err != nil {
		tb.Fatal(err)
	}
	r, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1))
	if err != nil {
		tb.Fatal(err)
	}
	return codec{
		name:       "zstd " + level.String(),
		compress:   func(raw []byte) []byte { return z.EncodeAll(raw, nil) },
		decompress: func(packed []byte) ([]byte, error) { return r.DecodeAll(packed, nil) },
	}
}

// TestCompress_Table prints, for each codec and batch size, the compressed bytes per sketch and the
// microseconds to compress and decompress. The choice of codec in the client and the server is
// based on this table.
func TestCompress_Table(t *testing.T) {
	if testing.Short() {
		t.Skip("measures for some seconds")
	}
	codecs := []codec{
		newGzipCodec(t, 1), newGzipCodec(t, 6), newGzipCodec(t, 9),
		newZstdCodec(t, zstd.SpeedFastest), newZstdCodec(t, zstd.SpeedDefault), newZstdCodec(t, zstd.SpeedBetterCompression),
	}
	for _, values := range []int{10, 100, 1000} {
		for _, nodes := range []int{1, 10, 100, 1000} {
			raw := encodedBatch(t, nodes, values)
			per := func(d time.Duration) float64 { return d.Seconds() * 1e6 / float64(nodes) }
			t.Logf("%4d values, %4d sketches: %6.1f B each uncompressed", values, nodes, float64(len(raw))/float64(nodes))
			for _, c := range codecs {
				packed := bytes.Clone(c.compress(raw))
				if back, err := c.decompress(packed); err != nil || !bytes.Equal(back, raw) {
					t.Fatalf("%s: round trip failed or changed the bytes: %v", c.name, err)
				}
				pack := minDuration(func() { c.compress(raw) })
				unpack := minDuration(func() { _, _ = c.decompress(packed) }) // the same call succeeded above
				t.Logf("%16s: %6.1f B, pack %6.2f us, unpack %6.2f us", c.name, float64(len(packed))/float64(nodes), per(pack), per(unpack))
			}
		}
	}
}

// minDuration returns the shortest time that f took in repeated runs. Other load on the machine can
// only lengthen a run.
func minDuration(f func()) time.Duration {
	least := time.Duration(1 << 62)
	for until := time.Now().Add(50 * time.Millisecond); time.Now().Before(until); {
		begin := time.Now()
		f()
		least = min(least, time.Since(begin))
	}
	return least
}
