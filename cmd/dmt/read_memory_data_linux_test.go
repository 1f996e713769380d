package main

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"math"
	mathrand "math/rand/v2"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	hourSeconds = 3600
	daySeconds  = 24 * hourSeconds

	// numRoutes label sets with four values each give a result for each route and step, if the windows slide.
	numRoutes = 200
)

// readData describes the stored values that the large reads select.
type readData struct {
	end   int64   // a whole hour in the past, before which all values lie
	scale float64 // 1 gives reads at the documented limits
}

func newReadData(scale float64) readData {
	return readData{end: time.Now().Unix() / hourSeconds * hourSeconds, scale: scale}
}

func (d readData) scaled(n int) int { return max(1, int(float64(n)*d.scale)) }

// longLabelNames are the labels of longLabels.
var longLabelNames = strings.Split("a,b,c,d,e,f,g,h,i,j,k,l", ",")

// longLabels returns 3 KB of labels that hardly compress.
func longLabels(rng *mathrand.Rand) string {
	var parts []string
	for _, name := range longLabelNames {
		parts = append(parts, fmt.Sprintf("%s=%q", name, randomText(rng, 250)))
	}
	return strings.Join(parts, ",")
}

func randomText(rng *mathrand.Rand, length int) string {
	b := make([]byte, length/2)
	for i := range b {
		b[i] = byte(rng.Uint32())
	}
	return hex.EncodeToString(b)
}

func encodeValues(values ...float64) []byte {
	s := sketch.New(sketch.DefaultPrecision)
	for _, v := range values {
		cli.Must(s.Add(v))
	}
	encoded, err := s.MarshalBinary()
	cli.Must(err)
	return encoded
}

// encodeClassicHistogram returns 30 buckets, of which the first and the last are open.
func encodeClassicHistogram() []byte {
	h := sketch.Explicit{Counts: []uint64{1}}
	for edge := range 29 {
		h.Edges, h.Counts = append(h.Edges, float64(edge+1)), append(h.Counts, 1)
	}
	s, err := h.Sketch(sketch.DefaultPrecision)
	cli.Must(err)
	encoded, err := s.MarshalBinary()
	cli.Must(err)
	return encoded
}

// each passes all values to add.
func (d readData) each(add func(metric, node string, at int64, sketch []byte)) {
	rng := mathrand.New(mathrand.NewPCG(1, 1))
	one, classic := encodeValues(1.0/3), encodeClassicHistogram()
	var values []float64
	for i := range 200 {
		values = append(values, math.Pow(1.02, float64(i)))
	}
	wide, narrower := encodeValues(values...), encodeValues(values[1:]...)

	for route := range numRoutes {
		long := longLabels(rng)
		for _, days := range []int64{95, 70, 45, 20} {
			at := d.end - days*daySeconds
			add(fmt.Sprintf(`routes{route="/r%d"}`, route), "web-1", at, one)
			add(fmt.Sprintf(`classic{route="/r%d"}`, route), "web-1", at, classic)
			add(fmt.Sprintf(`wordy{route="/r%d",%s}`, route, long), "web-1", at, one)
			add("spread", fmt.Sprint("spread-", route), at, wide)
		}
	}

	// Each value is new to the window, so the merges are far larger than the rows.
	for step := range d.scaled(8000) {
		for node := range 4 {
			add("drift", fmt.Sprint("drift-", node), d.end-int64(step+1)*600, encodeValues(math.Pow(1.006, float64(step%2000))))
		}
	}

	// Pods that have lived for a moment, on one of the last 60 days.
	pods := d.scaled(200_000)
	for pod := range pods {
		name := fmt.Sprint("shop-5d8f7c9b6-", pod)
		add(fmt.Sprintf(`pods{pod=%q,shard="%d"}`, name, pod%100), name, d.end-int64(60-59*pod/pods)*daySeconds, one)
	}
	for range d.scaled(20_000) {
		add("tagged{"+longLabels(rng)+"}", "web-1", d.end-2*daySeconds, classic)
	}
	for name := range d.scaled(20_000) {
		add(fmt.Sprint("name_", name), "web-1", d.end-60, one)
	}

	// Half of the fleet is missing in the last hour.
	for node := range d.scaled(400_000) {
		add("fleet", fmt.Sprint("host-", node, ".example.org"), d.end-hourSeconds-60, one)
		if node%2 == 0 {
			add("fleet", fmt.Sprint("host-", node, ".example.org"), d.end-60, one)
		}
	}
	for i := range d.scaled(40_000) {
		node := randomText(rng, 250)
		add("wide", node, d.end-hourSeconds-60, wide)
		add("wide", node, d.end-60, [][]byte{wide, narrower}[i%2]) // with equal counts, votes would need no mixture
	}
	add("alert", "web-1", d.end-60, one)
}

// send stores all values in the cluster of a member.
func (d readData) send(t testing.TB, addr string) {
	tracker := dmtv1connect.NewTrackerClient(http.DefaultClient, "http://"+addr)
	batch := &dmtv1.Batch{Producer: []byte(rand.Text()[:api.ProducerBytes])}
	sizeBytes := 0
	flush := func() {
		batch.Seq++
		batch.SeenMs = time.Now().UnixMilli()
		awaitSuccess(t, "ingest", func() error {
			res, err := tracker.Ingest(t.Context(), &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{batch}})
			if err == nil && res.GetResults()[0].GetRefusedCount() > 0 {
				t.Fatalf("Ingest rejects %v", res.GetResults()[0].GetRefused()[0])
			}
			return err
		})
		batch.Entries, sizeBytes = nil, 0
	}

	d.each(func(metric, node string, at int64, sketch []byte) {
		batch.Entries = append(batch.Entries, &dmtv1.Entry{Metric: metric, Node: node, Start: at / 10 * 10, Sketch: sketch})
		sizeBytes += len(metric) + len(node) + len(sketch)
		if len(batch.Entries) == api.MaxBatchEntries/2 || sizeBytes > 1<<20 {
			flush()
		}
	})
	flush()
}

// awaitSuccess calls try until it returns nil.
func awaitSuccess(t testing.TB, operation string, try func() error) {
	t.Helper()
	deadline := time.Now().Add(5 * testTimeout)
	for err := try(); err != nil; err = try() {
		if time.Now().After(deadline) {
			t.Fatalf("%s: %v", operation, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}
