package stream

import (
	"bytes"
	"encoding/hex"
	"errors"
	"math"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// These flags vary an input of FuzzNext.
const (
	fuzzScraped     = 1 << iota // ignored if the checkpoint shows the kind of the stream
	fuzzKnownSender             // the sender has another series of the metric name
)

// sessionCheckpoints returns checkpoints with a header, and with each part of the evidence.
func sessionCheckpoints(f *testing.F) (checkpoints []string) {
	const running = "0:50000=unknown_age 15:50100=100 "
	for _, script := range []string{"0:5=unknown_age", running + "30:90000=jump", running + "30:20000=jump", running + "30:60=60"} {
		s := newFakeStore(f)
		s.play(script, pointForms["native"])
		checkpoints = append(checkpoints, hex.EncodeToString(s.values[scrapedIdentity("a").Key]))
	}
	return append(checkpoints, pinnedCheckpoint, pinnedEvidence)
}

// FuzzNext passes arbitrary checkpoints and points to Stream.Next.
// It checks that each checkpoint has exactly one encoding, and that a counted point is never counted again.
func FuzzNext(f *testing.F) {
	for i, checkpoint := range slices.Concat([]string{
		"", "11006401ffffffffffffffff7f", // an empty checkpoint and an invalid checkpoint
		"11e807640a01", "21e80764002dbff800000000000003010001030305ac020005010100000b000000", "2100dc0bdd0b0b0000010004e807f403f5030b0000010001",
		"31f8109c05000000000000000b000b0000010005", "31f8e88ee16f9cdd8ee16f000000000000000c010b0000010004",
		"320904000000000000000100030a0b000000",
		twoProcessesOfFormat1, deltaOfFormat6, scrapedOfFormat6, explicitOfFormat6, classicOfFormat6,
	}, layeredCheckpoints, sessionCheckpoints(f)) {
		b, err := hex.DecodeString(checkpoint)
		if err == nil && i > 1 {
			err = Check(b)
		}
		if err != nil {
			f.Fatal(err)
		}
		for _, flags := range []uint8{0, fuzzScraped | fuzzKnownSender} {
			f.Add(b, int64(1000), int64(1200), true, 2, uint64(3), int32(-2), []byte{5, 255, 0, 1}, -1.5, 3.0, false, 0.0, math.NaN(), flags)
			f.Add(b, int64(0), int64(30_000_010_000), true, 0, uint64(0), int32(0), []byte{3}, 1.5, 1.5, false, 1.25, 4.5, flags)
			f.Add(b, int64(0), int64(1105), false, 20, uint64(0), int32(5654254), []byte{1}, 42.0, 42.0, false, 0.0, 42.0, flags)
			f.Add(b, int64(1000), int64(1200), true, 0, uint64(2), int32(-3), []byte{5, 255, 0, 255, 9}, -1.5, 3.0, true, 0.5, 7.0, flags)
			f.Add(b, int64(0), at(45), true, 0, uint64(0), int32(0), []byte{200}, 1.5, 1.5, false, 0.0, 300.0, flags)
		}
	}
	f.Fuzz(func(t *testing.T, checkpoint []byte, start, at int64, cumulative bool, scale int, zeros uint64, offset int32, counts []byte, least, greatest float64,
		explicit bool, threshold, sum float64, flags uint8,
	) {
		if covered, err := decodeFormat1Intervals(checkpoint); err == nil && len(checkpoint) > 0 && !bytes.Equal(encodeFormat1Intervals(covered), checkpoint) {
			t.Errorf("intervals %x are also %x", checkpoint, encodeFormat1Intervals(covered))
		}
		if runs, err := decodeProcessStates(checkpoint); err == nil && len(checkpoint) > 0 && !bytes.Equal(encodeProcessStates(runs), checkpoint) {
			t.Errorf("runs %x are also %x", checkpoint, encodeProcessStates(runs))
		}
		if s, exists, err := decodeScrapedState(checkpoint); err == nil && exists && !bytes.Equal(s.encode(), checkpoint) {
			t.Errorf("scrape %x is also %x", checkpoint, s.encode())
		}
		h := sketch.Exponential{Scale: scale, Zeros: zeros, Min: &least, Max: &greatest, ZeroThreshold: threshold, Sum: &sum}
		total := zeros
		for i, n := range counts {
			side := &h.Positive
			if i%2 == 1 {
				side = &h.Negative
			}
			*side = append(*side, sketch.ExponentialBin{Index: offset + int32(i), Count: uint64(n)})
			total += uint64(n)
		}
		p := Point{Start: start, At: at, Cumulative: cumulative, Histogram: h}
		if explicit { // place the bucket edges at multiples of the threshold
			p.Explicit = &sketch.Explicit{Counts: []uint64{zeros}, Min: &least, Max: &greatest, Sum: &sum}
			for i, n := range counts {
				p.Explicit.Edges = append(p.Explicit.Edges, threshold*(float64(offset)+float64(i)))
				p.Explicit.Counts = append(p.Explicit.Counts, uint64(n))
			}
		}
		_, body := Split(checkpoint)
		if len(body) == 0 && flags&fuzzScraped != 0 || len(body) > 0 && body[0]&0xf0 == scrapedVersion&0xf0 {
			activeReplica, _ := LastScrapeOf(checkpoint)
			p.Replica = max(1, activeReplica) + uint64(len(counts)%2)
			if p.Start == p.At { // as in the decoder of remote write
				p.Start = 0
			}
		}

		checkSessionCountsOnce(t, checkpoint, p, total, flags)
	})
}

// checkSessionCountsOnce applies a point with a total number of values twice.
func checkSessionCountsOnce(t *testing.T, checkpoint []byte, p Point, total uint64, flags uint8) {
	if hasImpossibleTime(checkpoint) {
		return
	}

	s, id := newFakeStore(t), scrapedIdentity("a")
	if !p.Cumulative {
		id.Group = 0
	}
	if flags&fuzzKnownSender != 0 {
		s.apply(scrapedIdentity("other"), scrapedBy(p.Replica, 0, 3))
	}
	if len(checkpoint) > 0 {
		s.values[id.Key] = checkpoint
	}

	// The store checks that a valid checkpoint stays valid.
	results, err := s.applyRequest(id, p)
	if err != nil {
		if !errors.Is(err, ErrCorrupt) {
			t.Errorf("%v, want ErrCorrupt or no error", err)
		}
		return
	}
	r, next := results[0], s.values[id.Key]
	if r.Invalid != nil {
		if r.NewValues != nil {
			t.Errorf("%v, but also %v", r.Invalid, r.NewValues)
		}
		return
	}
	if adds := r.NewValues; (r.Verdict == Counted) != (adds != nil) || adds != nil && (adds.Count() == 0 || adds.Count() > total) {
		t.Errorf("%s %v of %d values", r.Verdict, adds, total)
	}

	again := s.apply(id, p)
	if countedValues(again) != 0 || !bytes.Equal(s.values[id.Key], next) {
		t.Errorf("%s, and then %s, %x after %x", describeResult(r), describeResult(again), s.values[id.Key], next)
	}
}

// hasImpossibleTime reports whether a checkpoint decodes, but has a time that no points produce. A point
// from the future is rejected, and a replica takes over only after replicaTimeout.
func hasImpossibleTime(checkpoint []byte) bool {
	_, body := Split(checkpoint)
	if s, _, _ := decodeScrapedState(body); s.countsDecreasedAt != 0 && s.countsDecreasedAt <= int64(replicaTimeout) {
		return true
	}
	return len(body) > 0 && ceilMs(lastPointTime(body)) > maxTimestampMs
}
