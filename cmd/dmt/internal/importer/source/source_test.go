package source

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/klauspost/compress/snappy"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/distributed-median-tracker/dmt/internal/base/wire"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/window"
)

const exportLine = `{"metric":{"job":"a"},"values":[1,null,"Infinity",NaN,2.5],"timestamps":[1000,2000,3000,4000,5000]}`

// readResponse returns the series of exportLine as a ChunkedReadResponse.
func readResponse(t testing.TB) []byte {
	s, err := decodeExportLine(exportLine)
	if err != nil {
		t.Fatal(err)
	}
	chunk := wire.Message{}.Varint(1, 1000).Varint(2, 5000).Varint(3, 1).Bytes(4, s.Chunks[0].Data.Bytes())
	return wire.Message{}.Bytes(1, wire.Message{}.Bytes(1, wire.Message{}.Text(1, "job").Text(2, "a")).Bytes(2, chunk))
}

func frameOf(message []byte) []byte {
	header := binary.AppendUvarint(nil, uint64(len(message)))
	return append(binary.BigEndian.AppendUint32(header, crc32.Checksum(message, crc32.MakeTable(crc32.Castagnoli))), message...)
}

func describeTo(w io.Writer) func(Series) error {
	return func(s Series) (err error) {
		fmt.Fprint(w, s.Labels)
		for _, c := range s.Chunks {
			err = errors.Join(err, c.Each(func(v Sample) bool {
				fmt.Fprintf(w, " %d:%v:%v", v.AtMs, v.Value, v.IsStale())
				return true
			}))
		}
		return err
	}
}

func openFake(t *testing.T, path string, respond http.HandlerFunc) (*Source, error) {
	mux := http.NewServeMux()
	mux.HandleFunc(path, respond)
	mux.HandleFunc("/api/v1/status/config", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"status":"success","data":{"yaml":"global:\n  external_labels:\n    cluster: eu"}}`)
	})
	mux.HandleFunc("/api/v1/label/", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"status":"success","isPartial":true,"data":[]}`)
	})
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)

	client, err := upstream.New(upstream.Config{URL: server.URL, IsSource: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return Open(t.Context(), client)
}

func TestSource_ReadsOnlyTheSpan(t *testing.T) {
	for path, respond := range map[string]http.HandlerFunc{
		"/api/v1/export": func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, exportLine) },
		"/api/v1/read": func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			if request, err := snappy.Decode(nil, body); err != nil || bytes.Contains(request, []byte("cluster")) {
				t.Errorf("the request is %q, %v; want one without the external label", request, err)
			}
			w.Header().Set("Content-Type", "application/x-streamed-protobuf; proto=prometheus.ChunkedReadResponse")
			w.Write(frameOf(readResponse(t)))
		},
	} {
		s, err := openFake(t, path, respond)
		if err != nil {
			t.Fatal(err)
		}

		var got strings.Builder
		selectors := []Selector{{labels.MustNewMatcher(labels.MatchRegexp, "cluster", "e.")}}
		err = s.Read(t.Context(), selectors, window.Span{From: 1, To: 4}, describeTo(&got))
		if want := `{job="a"} 2000:NaN:true 3000:+Inf:false 4000:NaN:true`; err != nil || got.String() != want {
			t.Errorf("Read by %s = %s, %v; want %s", path, &got, err, want)
		}
		if _, err := s.Names(t.Context(), window.Span{}); err == nil {
			t.Error("Names accepts a partial response")
		}
	}
}

func TestSource_EscapesLabelNamesForVictoriaMetrics(t *testing.T) {
	queries := make(chan string, 2)
	s, err := openFake(t, "/api/v1/export", func(_ http.ResponseWriter, r *http.Request) { queries <- r.FormValue("match[]") })
	if err != nil {
		t.Fatal(err)
	}
	<-queries // the probe

	selector := Selector{
		labels.MustNewMatcher(labels.MatchEqual, "k8s.pod_Name", `"a"`),
		labels.MustNewMatcher(labels.MatchNotRegexp, `1é,"`, `\d`),
	}
	if err := s.Read(t.Context(), []Selector{selector}, window.Span{From: 1, To: 2}, describeTo(io.Discard)); err != nil {
		t.Fatal(err)
	}
	if got, want := <-queries, `{k8s\.pod_Name="\"a\"",\1\é\,\"!~"\\d"}`; got != want {
		t.Errorf("Read sends %s, want %s", got, want)
	}
}

func TestOpen_RefusesOtherServers(t *testing.T) {
	for want, respond := range map[string]http.HandlerFunc{
		"path prefix in the URL":     http.NotFound,
		"instead of streamed chunks": func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "<html>") },
		"unexpected EOF": func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/x-streamed-protobuf")
			w.Header().Set("Content-Length", "9")
		},
	} {
		if _, err := openFake(t, "/", respond); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Open = %v, want %q", err, want)
		}
	}
}

func TestDecoders_NoticeBrokenResponses(t *testing.T) {
	f := func(decode func(io.Reader, func(Series) error) error, whole string, broken ...string) {
		for n := 1; n < len(whole); n++ {
			broken = append(broken, whole[:n])
		}
		for _, b := range append(broken, whole+"\nexceeded a limit\n") {
			if decode(strings.NewReader(b), describeTo(io.Discard)) == nil {
				t.Errorf("%q gives no error", b)
			}
		}
	}

	frame := string(frameOf(readResponse(t)))
	f(decodeFrames, frame, strings.Replace(frame, "job", "jab", 1), string(binary.AppendUvarint(nil, 1<<60)))
	f(decodeExport, exportLine)
}

func FuzzDecodeFrames(f *testing.F) {
	f.Add(readResponse(f))
	f.Fuzz(func(t *testing.T, message []byte) {
		_ = decodeFrames(bytes.NewReader(append(frameOf(message), message...)), func(s Series) error { // most inputs are invalid
			for _, c := range s.Chunks {
				if c.Data.NumSamples() > 0 && c.Data.Encoding() == chunkenc.EncXOR { // damaged histograms may claim gigabytes
					checkTimes(t, c)
				}
			}
			return nil
		})
	})
}

func FuzzDecodeExport(f *testing.F) {
	f.Add(exportLine)
	f.Fuzz(func(t *testing.T, line string) {
		s, err := decodeExportLine(line)
		for _, c := range s.Chunks {
			if n := checkTimes(t, c); err == nil && n != c.Data.NumSamples() {
				t.Errorf("a chunk yields %d of its %d samples", n, c.Data.NumSamples())
			}
		}
	})
}

// checkTimes returns the number of samples before any damage.
func checkTimes(t *testing.T, c Chunk) (n int) {
	_ = c.Each(func(v Sample) bool {
		n++
		if v.AtMs < c.MinMs || v.AtMs > c.MaxMs {
			t.Errorf("a chunk of [%d, %d] yields a sample at %d", c.MinMs, c.MaxMs, v.AtMs)
		}
		return true
	})
	return n
}

func TestSource_RetriesTemporaryErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Source
		f := func(failure error, want int) {
			t.Helper()
			calls := 0
			if err := s.retry(t.Context(), func() error { calls++; return failure }); !errors.Is(err, failure) || calls != want {
				t.Errorf("retry of %#v = %v after %d calls, want %d", failure, err, calls, want)
			}
		}
		for _, temporary := range []error{errBrokenStream, &upstream.Error{}, &upstream.Error{ReceivedStatus: 429}, &upstream.Error{ReceivedStatus: 503}} {
			f(temporary, 7)
			f(temporary, 2)
			f(nil, 1)
		}
		f(&upstream.Error{ReceivedStatus: 401}, 1)
		f(&upstream.Error{Type: "timeout"}, 1)
	})
}

func openHandler(t *testing.T, respond http.HandlerFunc) *Source {
	server := httptest.NewServer(respond)
	t.Cleanup(server.Close)
	client, err := upstream.New(upstream.Config{URL: server.URL, IsSource: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)

	s, err := Open(t.Context(), client)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestOpen_NeedsNoStatusPage(t *testing.T) {
	var calls atomic.Int32
	openHandler(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/x-streamed-protobuf")
		if calls.Add(1) == 1 {
			w.WriteHeader(http.StatusServiceUnavailable)
		} else if r.URL.Path != "/api/v1/read" {
			http.NotFound(w, r)
		}
	})
}

func TestSource_DividesARefusedExport(t *testing.T) {
	s := openHandler(t, func(w http.ResponseWriter, r *http.Request) {
		switch match := r.FormValue("match[]"); {
		case strings.Contains(r.URL.Path, "/label/"):
			fmt.Fprint(w, `{"status":"success","data":["1","2"]}`)
		case match == `{job="a",le=~"1"}`, match == `{job="a",le!~"1"}`:
			fmt.Fprintln(w, exportLine)
		case !strings.Contains(match, "probe"):
			w.WriteHeader(http.StatusBadRequest)
		}
	})

	parts := 0
	read := func(job string) error {
		selector := Selector{labels.MustNewMatcher(labels.MatchEqual, "job", job)}
		return s.Read(t.Context(), []Selector{selector}, window.Span{To: 9}, func(Series) error { parts++; return nil })
	}
	if err := read("a"); err != nil || parts != 2 {
		t.Errorf("Read = %v in %d parts, want 2", err, parts)
	}
	if err := read("b"); !strings.Contains(fmt.Sprint(err), "maxSamplesPerQuery") {
		t.Errorf("Read that is always refused = %v, want the name of the limit", err)
	}
}
