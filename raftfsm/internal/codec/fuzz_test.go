package codec

import (
	"encoding/binary"
	"hash/crc32"
	"reflect"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/commandid"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// FuzzEntry decodes arbitrary bodies with a valid checksum. The decoder must not panic, and each
// decoded entry must survive a round trip.
func FuzzEntry(f *testing.F) {
	strip := func(b []byte) []byte { return b[:len(b)-crc32.Size] }
	f.Add(strip(EncodeTick(1)))
	f.Add(strip(EncodeInit(1, sampleCluster())))
	f.Add(strip(encodeAll(f, 2, sampleBatches())))
	f.Add(strip(encodeAll(f, 2, summedBatches())))
	f.Add(strip(EncodeRetention(1, sampleCluster().Tiers)))
	f.Add(strip(EncodeFormat(1, storage.ClusterFormat1)))
	f.Add(strip(EncodeAcceptClock(1)))
	f.Add(strip(EncodeVerify(1, [16]byte{1})))
	f.Add(strip(EncodeRemoval(1, &storage.Entry{Kind: storage.KindDelete, Deletion: sampleDeletion()}, commandid.None)))
	whole := &storage.Deletion{Metric: "m", Span: window.Span{From: window.MinTime, To: window.MaxTime}}
	f.Add(strip(EncodeRemoval(1, &storage.Entry{Kind: storage.KindDelete, Deletion: whole, InSteps: true}, 7)))
	f.Add(strip(EncodeRemovalStep(1, sampleStep())))
	f.Add(strip(EncodeErase(1, 2, erasure.Names{Metrics: []uint32{3, 4}, Nodes: []uint32{300}})))
	f.Add(strip(EncodeRemoval(1, &storage.Entry{Kind: storage.KindQuarantine, Quarantine: sampleQuarantine()}, commandid.None)))
	f.Add(strip(EncodeSetClock(1, -2)))
	f.Add(strip(EncodeCoarse(1, sampleCoarse())))
	f.Add(strip(EncodeToken(1, sampleToken())))
	f.Add(strip(withChecksum(strings.ReplaceAll(pinnedMarked[:len(pinnedMarked)-2*crc32.Size], " ", ""))))
	f.Add(strip(encodeMarked(f, 1, sampleStreams())))
	f.Add(strip(withChecksum(pinnedCompressedStreams)))
	f.Fuzz(func(t *testing.T, body []byte) {
		data := binary.BigEndian.AppendUint32(body, crc32.Checksum(body, castagnoli))
		e, err := Decode(data)
		if err != nil {
			return
		}
		again, err := Decode(encodeAgain(t, e))
		if err != nil || !reflect.DeepEqual(e, again) {
			t.Errorf("decoded %+v, then %+v, %v", e, again, err)
		}
	})
}

func encodeAgain(t *testing.T, e storage.Entry) []byte {
	switch e.Kind {
	case storage.KindTick:
		return EncodeTick(e.ClockMs)
	case storage.KindInit:
		return EncodeInit(e.ClockMs, *e.Cluster)
	case storage.KindFormat:
		return EncodeFormat(e.ClockMs, e.Format)
	case storage.KindRetention:
		return EncodeRetention(e.ClockMs, e.Tiers)
	case storage.KindRetentionRule:
		return EncodeRetentionRule(e.ClockMs, *e.RetentionRule)
	case storage.KindAcceptClock:
		return EncodeAcceptClock(e.ClockMs)
	case storage.KindSetClock:
		return EncodeSetClock(e.ClockMs, e.SetMs)
	case storage.KindCoarse:
		return EncodeCoarse(e.ClockMs, e.Coarse)
	case storage.KindToken:
		return EncodeToken(e.ClockMs, e.Token)
	case storage.KindMarked:
		return encodeMarked(t, e.ClockMs, e.Marked)
	case storage.KindVerify:
		return EncodeVerify(e.ClockMs, e.Verification)
	case storage.KindDelete, storage.KindQuarantine:
		return EncodeRemoval(e.ClockMs, &e, commandid.None)
	case storage.KindErase:
		return EncodeErase(e.ClockMs, e.WriterTerm, e.Erased)
	case storage.KindRemovalStep:
		return EncodeRemovalStep(e.ClockMs, e.RemovalStep)
	default:
		return encodeAll(t, e.ClockMs, e.Batches)
	}
}

// FuzzEntryRaw decodes arbitrary bytes, without fixing the checksum.
func FuzzEntryRaw(f *testing.F) {
	f.Add(EncodeTick(1))
	f.Add(encodeAll(f, 2, sampleBatches()))
	f.Fuzz(func(t *testing.T, data []byte) {
		if _, err := Decode(data); err == nil && len(data) < 8 {
			t.Errorf("%d bytes were read as an entry", len(data))
		}
	})
}
