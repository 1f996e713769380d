package integration

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// client/testdata/released/make-32-bit.sh describes the sample. Each of its batches has more
// unreadable sketches than a delta has attempts.
func TestReleased_SpoolOf32BitNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const rounds, metrics = 6, 20
		s := openSample(t, "2d65967e-386", 1)
		addr := serveAt(t, s.path("member"), s.written)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		var mu sync.Mutex
		lost := make(map[string]uint64)
		onDrop := func(d client.Dropped) {
			mu.Lock()
			defer mu.Unlock()
			lost[fmt.Sprint(d.Reason, " ", d.Metric, " ", d.Node)] += d.Values
		}

		for range 2 { // the second run must find nothing
			c, err := client.New([]string{addr}, client.Options{Spool: s.path("spool"), OnDrop: onDrop, HTTPClient: inMemoryHTTP()})
			if err != nil {
				t.Fatal(err)
			}
			_ = c.Close(ctx) // its error is the loss
		}

		want := make(map[string]uint64)
		for m := range metrics {
			want[fmt.Sprint(api.ReasonCorruptSketch, " busy_", m, " pi")] = rounds * 5000
			s.checkCount(t, addr, window.Metric(fmt.Sprint("quiet_", m)), rounds*3)
		}
		if !maps.Equal(lost, want) {
			t.Errorf("lost values = %v, want %v", lost, want)
		}
	})
}

// A readable sketch returns to the front of the queue, so it meets new unreadable ones in every batch.
func TestSpool_ReadableSketchOutlastsUnreadableOnes(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := openSample(t, "2d65967e-386", 1)
		addr := serveAt(t, s.path("member"), s.written)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		one := sketch.New(sketch.DefaultPrecision)
		one.AddInt(7)
		readable, _ := one.MarshalBinary()
		unreadable := make([]byte, sketch.MaxEncodedSize-crc32.Size)
		copy(unreadable, readable)
		unreadable = binary.LittleEndian.AppendUint32(unreadable, crc32.Checksum(unreadable, crc32.MakeTable(crc32.Castagnoli)))

		entry := record.Entry{Metric: "quiet", Node: "pi", Start: s.written.Unix(), Sketch: readable}
		var deltas []record.Record
		for id := range uint64(20 << 20 / sketch.MaxEncodedSize) { // enough for 20 batches
			deltas = append(deltas, &record.Delta{ID: id + 1, Created: s.written.Unix(), Entry: entry})
			entry.Metric, entry.Sketch = "busy", unreadable
		}

		dir := t.TempDir()
		store, err := record.NewStore(dir)
		if err != nil {
			t.Fatal(err)
		}
		_, loadErr := store.Load(func(record.Record) {})
		_, writeErr := store.Rewrite(slices.Values(deltas))
		if err := errors.Join(loadErr, writeErr, store.Close()); err != nil {
			t.Fatal(err)
		}

		c, err := client.New([]string{addr}, client.Options{Spool: dir, MaxInFlight: 1, Logger: slog.New(slog.DiscardHandler), HTTPClient: inMemoryHTTP()})
		if err != nil {
			t.Fatal(err)
		}
		_ = c.Close(ctx) // its error is the loss
		s.checkCount(t, addr, "quiet", 1)
	})
}
