package server_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"math"
	"runtime"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// For every rejection, the test checks that the error names the reason and the field, that nothing
// of the request is ingested, and that the connection stays usable.

func TestReject_JSON(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := dial(t, cluster.Addr(0))
		f := func(method, body, want string) {
			t.Helper()
			status, response := c.post(method, body)
			if got := parseRejection(t, status, response).String(); got != want {
				t.Errorf("POST %s %.120s\n got %s (%.300s)\nwant %s", method, body, got, response, want)
			}
			if n := storedValueCount(t, cluster.Server(0)); n != 0 {
				t.Fatalf("POST %s %.120s: %d values ingested, want none", method, body, n)
			}
		}
		const bad = "invalid_argument "
		// Invalid metrics and nodes.
		f("AddValues", `{"node":"a","values":[1]}`, bad+"empty metric")
		f("AddValues", `{"metric":"1m","node":"a","values":[1]}`, bad+"bad_metric metric")
		f("Metrics", `{"selector":"m{a=~\"(\"}"}`, bad+"bad_pattern selector")
		f("Metrics", `{"selector":"m{"}`, bad+"bad_metric selector")
		f("AddValues", `{"metric":"m{a=\"1\",a=\"2\"}","node":"a","values":[1]}`, bad+"bad_metric metric")
		f("AddValues", `{"metric":"`+strings.Repeat("m", 4097)+`","node":"a","values":[1]}`, bad+"too_long metric")
		f("AddValues", `{"metric":"m","values":[1]}`, bad+"empty node")
		f("AddValues", `{"metric":"m","node":"`+strings.Repeat("n", 257)+`","values":[1]}`, bad+"too_long node")
		f("AddValues", `{"metric":"m","node":"a\u0000b","values":[1]}`, bad+"bad_node node")
		f("AddValues", `{"metric":"m","node":"a\nb","values":[1]}`, bad+"bad_node node")
		f("AddValues", `{"metric":"m","node":"a\u202eb","values":[1]}`, bad+"bad_node node")
		f("AddValues", `{"metric":"m","node":"*","values":[1]}`, bad+"bad_node node")
		// Invalid numbers.
		f("AddValues", `{"metric":"m","node":"a"}`, bad+"empty values")
		f("AddValues", `{"metric":"m","node":"a","values":[]}`, bad+"empty values")
		f("AddValues", `{"metric":"m","node":"a","floats":["NaN"]}`, bad+"not_finite floats[0]")
		f("AddValues", `{"metric":"m","node":"a","values":[1],"floats":[1,"Infinity"]}`, bad+"not_finite floats[1]")
		f("AddValues", `{"metric":"m","node":"a","floats":["-Infinity"]}`, bad+"not_finite floats[0]")
		f("AddValues", `{"metric":"m","node":"a","floats":[1e400]}`, bad+"range floats[0]")
		f("AddValues", `{"metric":"m","node":"a","floats":[NaN]}`, bad+"bad_json floats[0]")
		f("AddValues", `{"metric":"m","node":"a","values":[1.5]}`, bad+"bad_json values[0]")
		f("AddValues", `{"metric":"m","node":"a","values":[9223372036854775808]}`, bad+"range values[0]")
		f("AddValues", `{"metric":"m","node":"a","values":[1`+strings.Repeat(",1", api.MaxValues)+`]}`, bad+"too_many_entries values")
		// Invalid times.
		f("AddValues", `{"metric":"m","node":"a","values":[1],"at":"some day"}`, bad+"bad_time at")
		f("AddValues", `{"metric":"m","node":"a","values":[1],"at":"99999999999999999999"}`, bad+"range at")
		// a time in milliseconds
		f("AddValues", `{"metric":"m","node":"a","values":[1],"at":"99999999999999"}`, "out_of_range too_new at")
		f("AddValues", `{"metric":"m","node":"a","values":[1],"at":"9998-01-01"}`, "out_of_range too_new at")
		f("AddValues", `{"metric":"m","node":"a","values":[1],"request_id":"r","at":"9998-01-01"}`, "out_of_range too_new at")
		f("AddValues", `{"metric":"m","node":"a","values":[1],"request_id":"`+strings.Repeat("r", 257)+`"}`, bad+"too_long request_id")
		// Malformed JSON.
		f("AddValues", ``, bad+"empty body")
		f("AddValues", `[]`, bad+"bad_json body")
		f("AddValues", `{"metric":"m","node":"a","values":[1]`, bad+"bad_json body")
		f("AddValues", `{"metric":"m","node":"a","values":[1]}{}`, bad+"bad_json body")
		f("AddValues", `{"metric":"m","node":"a","values":[1],"nodes":"b"}`, bad+"unknown_field nodes")
		f("AddValues", `{"metric":"m","node":"a","values":[1],"requestId":"b","request_id":"b"}`, bad+"duplicate_field request_id")
		f("AddValues", `{"metric":"m","Node":"a","values":[1]}`, bad+"unknown_field Node")
		f("AddValues", `{"metric":"m","node":"a","node":"b","values":[1]}`, bad+"duplicate_field node")
		f("AddValues", `{"metric":"m","node":null,"values":[1]}`, bad+"null node")
		f("AddValues", `{"metric":"m","node":"a","values":[null]}`, bad+"null values[0]")
		f("AddValues", `{"metric":"m","node":"a","values":null}`, bad+"null values")
		f("AddValues", `{"metric":"m","node":7,"values":[1]}`, bad+"bad_json node")
		f("AddValues", "{\"metric\":\"m\",\"node\":\"a\xff\",\"values\":[1]}", bad+"bad_json body")
		// Invalid queries.
		f("Query", `{"metric":"never_seen"}`, "not_found unknown_metric metric")
		f("Nodes", `{"metric":"never_seen"}`, "not_found unknown_metric metric")
		f("Query", `{"metric":"m","from":"2020-01-02","to":"2020-01-02"}`, bad+"range from")
		f("Query", `{"metric":"m","from":"2020-01-02","to":"2020-01-01"}`, bad+"range from")
		f("Query", `{"metric":"m","last":"1h","from":"2020-01-02"}`, bad+"conflict last")
		f("Query", `{"metric":"m","last":"-1h"}`, bad+"range last")
		f("Query", `{"metric":"m","last":"an hour"}`, bad+"bad_time last")
		f("Query", `{"metric":"m","quantiles":[0.5,1.01]}`, bad+"range quantiles[1]")
		f("Query", `{"metric":"m","quantiles":[-0.1]}`, bad+"range quantiles[0]")
		f("Query", `{"metric":"m","quantiles":["NaN"]}`, bad+"not_finite quantiles[0]")
		f("Query", `{"metric":"m","quantiles":[0`+strings.Repeat(",0", 1000)+`]}`, bad+"too_many quantiles")
		f("Query", `{"metric":"m","nodes":["[a"]}`, bad+"bad_glob nodes[0]")
		f("Query", `{"metric":"m","by":"metric"}`, bad+"unknown by")
		f("Query", `{"metric":"m","step":"7s"}`, bad+"range step")
		f("Query", `{"metric":"m","from":"2020-01-01","to":"2020-03-01","step":"10s"}`, bad+"too_many step")
		f("Query", `{"metric":"m","from":"2020-01-02T00:00:05Z","align":"strict"}`, bad+"not_aligned from")
		f("Query", `{"metric":"m","align":"sideways"}`, bad+"unknown align")
		f("Query", `{"metric":"m","read":"dirty"}`, bad+"unknown read")
		f("Query", `{"metric":"m","max_staleness":"1m"}`, bad+"conflict max_staleness")
		f("Query", `{"metric":"m","groupBy":"node"}`, bad+"bad_json groupBy")
		f("Metrics", `{"read":"dirty"}`, bad+"unknown read")
		// Invalid membership changes.
		f("Remove", `{"id":"nobody"}`, "not_found unknown_member id")
		f("Remove", `{}`, bad+"empty id")
		f("Transfer", `{"id":"nobody"}`, "not_found unknown_member id")
		f("Join", `{"id":"x","address":"127.0.0.1:1","uuid":"00112233445566778899aabbccddeeff","cluster_id":"other"}`, "failed_precondition cluster_id cluster_id")

		if status, response := c.post("AddValues", `{"metric":"m","node":"a","values":[1]}`); status != 200 {
			t.Errorf("a good request after all that: %d %s", status, response)
		}
		if n := c.closeCount.Load(); n != 0 {
			t.Errorf("the server closed %d connections, want none for a rejection", n)
		}
	})
}

// A million entries of two bytes each are rejected before they are decoded, so they never take
// their decoded size in memory.

func TestReject_MillionEntriesBeforeDecoding(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := dial(t, cluster.Addr(0))
		var before, after runtime.MemStats
		body := ingestRequest(&dmtv1.Batch{Seq: 1, Entries: make([]*dmtv1.Entry, 1_000_000)})
		runtime.ReadMemStats(&before)
		_, err := c.tracker().Ingest(context.Background(), body)
		runtime.ReadMemStats(&after)
		if got, want := rejectionOf(err).String(), "invalid_argument too_many_entries batches[0].entries"; got != want {
			t.Errorf("a million entries: %s, want %s", got, want)
		}
		// The measurement includes the client's encoding of the request.
		if used := after.TotalAlloc - before.TotalAlloc; used > 64<<20 && !raceDetector {
			t.Errorf("a million entries took %d MiB to reject, want at most 64", used>>20)
		}
		status, response := c.post("Ingest", `{"batches":[{"entries":[{}`+strings.Repeat(",{}", 1_000_000)+`]}]}`)
		if got, want := parseRejection(t, status, response).String(), "invalid_argument too_many_entries batches[0].entries"; got != want {
			t.Errorf("a million entries in JSON: %s, want %s", got, want)
		}
		if n := storedValueCount(t, cluster.Server(0)); n != 0 {
			t.Errorf("%d values ingested, want none", n)
		}
	})
}

func TestReject_GzipBomb(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := dial(t, cluster.Addr(0))
		// Gzip streams may be concatenated. This body has 250 streams of 16 MiB of zeros each, and
		// is about half the size limit.
		bomb := strings.Repeat(gzippedZeros(t, 16<<20), 250)
		least := uint64(math.MaxUint64)
		for range 3 { // take the minimum of three runs, to exclude unrelated allocations
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			status, response := c.post("Ingest", bomb, "Content-Encoding", "gzip")
			runtime.ReadMemStats(&after)
			if got := parseRejection(t, status, response); got.code != connect.CodeResourceExhausted.String() {
				t.Errorf("%d bytes that decompress to 3.9 GiB: %s, want resource_exhausted", len(bomb), got)
			}
			// An error that names the full size would show that the server decompressed the whole
			// body.
			if strings.Contains(response, fmt.Sprint(250*16<<20)) {
				t.Errorf("the response names the size: %s", response)
			}
			least = min(least, after.TotalAlloc-before.TotalAlloc)
		}
		if least > 64<<20 && !raceDetector {
			t.Errorf("%d MiB allocated for %d bytes that decompress to 3.9 GiB, want at most 64", least>>20, len(bomb))
		}
		if status, response := c.post("AddValues", `{"metric":"m","node":"a","values":[1]}`); status != 200 {
			t.Errorf("a good request after that: %d %s", status, response)
		}
	})
}

// A compressed body of exactly the maximum size is accepted, and a larger one is rejected.

func TestReject_GzipAtTheSizeLimit(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startCluster(t, 1).Addr(0))
		good := `{"metric":"m","node":"a","values":[1]}`
		f := func(size int, want string) {
			t.Helper()
			status, response := c.post("AddValues", gzippedText(t, strings.Repeat(" ", size-len(good))+good), "Content-Encoding", "gzip")
			if got := parseRejection(t, status, response).code; got != want {
				t.Errorf("AddValues of %d bytes: %s (%s), want %s", size, got, response, want)
			}
		}
		f(len(good), "ok")
		f(api.MaxRequestBytes, "ok")
		f(api.MaxRequestBytes+1, "resource_exhausted")
		f(api.MaxRequestBytes+2, "resource_exhausted")
		f(api.MaxRequestBytes+3, "resource_exhausted")
	})
}

// gzippedZeros returns n zero bytes, compressed.
func gzippedZeros(t *testing.T, n int) string { return gzippedText(t, strings.Repeat("\x00", n)) }

func gzippedText(t *testing.T, text string) string {
	t.Helper()
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	if _, err := io.WriteString(z, text); err != nil {
		t.Fatal(err)
	}
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func TestReject_OversizedBodyByItsHeader(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startCluster(t, 1).Addr(0))
		status, response := c.post("Ingest", strings.Repeat(" ", api.MaxRequestBytes+1))
		if got, want := parseRejection(t, status, response).String(), "resource_exhausted too_large "; got != want {
			t.Errorf("%d bytes: %s, want %s", api.MaxRequestBytes+1, got, want)
		}
	})
}
