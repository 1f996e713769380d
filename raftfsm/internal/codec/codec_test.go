package codec

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"hash/crc32"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/commandid"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// sampleBatches returns batches that use every field, including extreme values.
func sampleBatches() []storage.Batch {
	return []storage.Batch{
		{
			Producer: storage.ProducerID{0: 1, 15: 16}, Seq: 1, SeenMs: 1_700_000_000_123, Hash: 0x0123456789abcdef,
			Refused: 2, RefusedEntries: []uint32{3, 700},
			Deltas: []storage.Delta{
				{Metric: "lat", Node: "n1", Start: 1_700_000_000, Sketch: []byte{0xaa, 0xbb}, Count: 5},
				{Metric: "lat", Node: "n2", Start: 1_700_000_000, Sketch: []byte{0xcc}, Count: 1},
				{Metric: "up", Node: "n2", Start: 1_699_999_990, Sketch: nil, Count: 0},
			},
		},
		{Producer: storage.ProducerID{7}, Seq: math.MaxUint64, SeenMs: math.MinInt64, Refused: math.MaxUint32},
		{
			Producer: storage.ProducerID{8}, Seq: 9, SeenMs: math.MaxInt64, Hash: math.MaxUint64,
			Deltas: []storage.Delta{
				{Metric: "m", Node: "n", Start: math.MinInt64, Sketch: []byte{1}, Count: math.MaxUint64},
				{Metric: "m", Node: "n", Start: math.MaxInt64, Sketch: []byte{1}, Count: 1},
			},
		},
	}
}

func sampleStep() *storage.RemovalStep {
	return &storage.RemovalStep{Command: 9, Metrics: []uint32{3, 4, 300}, Remaining: 2, StoredFrom: -60}
}

func encodeAll(t testing.TB, clockMs int64, batches []storage.Batch) []byte {
	t.Helper()
	p, err := BatchPayload(batches)
	if err != nil {
		t.Fatalf("BatchPayload = %v", err)
	}
	return EncodePayloads(clockMs, &p)
}

func encodeMarked(t testing.TB, clockMs int64, list []storage.Marked) []byte {
	t.Helper()
	p, err := MarkedPayload(list)
	if err != nil {
		t.Fatalf("MarkedPayload = %v", err)
	}
	return EncodePayloads(clockMs, &p)
}

// summedBatches returns one batch without sums and one with a sum.
func summedBatches() []storage.Batch {
	return []storage.Batch{{Seq: 1, Deltas: []storage.Delta{}}, {
		Producer: storage.ProducerID{0: 1, 15: 16}, Seq: 2, Hash: 1,
		Deltas: []storage.Delta{
			{Metric: "up", Node: "n1", Start: 10, Sketch: []byte{0xdd}, Count: 1},
			{Metric: "lat", Node: "n1", Start: 10, Sketch: []byte{0xaa, 0xbb}, Count: 5},
			{Metric: "lat", Node: "n2", Start: 10, Sketch: []byte{0xcc}, Count: 1},
		},
		Sums: []storage.Sum{{Metric: "lat", Start: 10, Deltas: 2, Sketch: []byte{0xee, 0xff}}},
	}}
}

func sampleCluster() storage.Cluster {
	return storage.Cluster{ID: "c1", Precision: 7, Tiers: window.Tiers{{Width: 10, KeepNode: 21600, KeepFleet: 0}}}
}

func sampleDeletion() *storage.Deletion {
	return &storage.Deletion{Metric: "lat", Nodes: []string{"n1", "web-*"}, Span: window.Span{From: 1_700_000_000, To: 1_700_003_600}}
}

func sampleQuarantine() *storage.Quarantine {
	return &storage.Quarantine{Deletion: *sampleDeletion(), Release: true, Reason: "fan", By: "eve"}
}

func sampleCoarse() []storage.Coarse {
	return []storage.Coarse{{Name: "lat", Width: 60, Span: window.Span{From: -60, To: 120}}, {Width: 3600, Span: window.Span{From: 0, To: 3600}}}
}

func sampleToken() *storage.Token {
	return &storage.Token{
		Name: "ci", Role: "write", Metrics: []string{"lat*"}, Nodes: []string{"n1"}, CreatedMs: 1, ExpiresMs: -1,
		Secrets: []storage.Secret{{Hash: [32]byte{1, 31: 2}, ExpiresMs: 300}},
	}
}

func sampleMarked() []storage.Marked {
	return []storage.Marked{{
		Marks:  []storage.Mark{{Key: storage.MarkKey{1, 15: 2}, Before: 0x0123456789abcdef, Value: []byte{0xaa}}, {Value: []byte{}}},
		Deltas: []storage.Delta{{Metric: "lat", Node: "n1", Start: 10, Sketch: []byte{0xbb, 0xcc}, Count: 5}},
	}, {Marks: []storage.Mark{}, Deltas: []storage.Delta{}}}
}

// sampleStreams returns an element that uses every field of KindStreams.
func sampleStreams() []storage.Marked {
	return []storage.Marked{{
		Marks: []storage.Mark{{Key: storage.MarkKey{1}, Before: 2, Value: []byte{}}}, Deltas: []storage.Delta{},
		Sender: &storage.Mark{Key: storage.MarkKey{3}, Before: 4, Value: []byte("s")}, Family: 5, FamilySize: 6, Forget: true,
		Reports: []storage.SeriesReport{{Metric: "m", Node: "n", At: 10}, {Metric: "m", Node: "n", At: 20, Ended: true}},
	}}
}

func TestEntry_DecodesStreams(t *testing.T) {
	const want = "0110000201" + "01" + "01000000000000000000000000000000" + "0000000000000002" + "00" + "00" + "0f" +
		"03000000000000000000000000000000" + "0000000000000004" + "0173" + "0000000000000005" + "06" + "02" + "016d016e1400" + "00001401"
	entry := encodeMarked(t, 1, sampleStreams())
	if !bytes.Equal(entry, withChecksum(want)) {
		t.Errorf("Streams = %x, want %s and its checksum", entry, want)
	}
	got, err := Decode(entry)
	if err != nil || len(got.Marked) != 1 || !reflect.DeepEqual(got.Marked[0].Reports, sampleStreams()[0].Reports) || !bytes.Equal(encodeMarked(t, 1, got.Marked), entry) {
		t.Errorf("Decode(Streams) = %+v, %v", got, err)
	}
}

// The bytes of an entry are frozen: a change here breaks every existing log.
func TestEntry_BytesArePinned(t *testing.T) {
	f := func(name string, entry []byte, want string) {
		t.Helper()
		if got := hex.EncodeToString(entry); got != strings.ReplaceAll(want, " ", "") {
			t.Errorf("%s is\n%s, want\n%s", name, got, want)
		}
	}
	f("Tick", EncodeTick(1_700_000_000_000), pinnedTick)
	f("Init", EncodeInit(-1, sampleCluster()), pinnedInit)
	withFormat := sampleCluster()
	withFormat.Format = storage.ClusterFormat1
	f("InitFormat", EncodeInit(-1, withFormat), pinnedInitFormat)
	f("Format", EncodeFormat(-1, storage.ClusterFormat1), pinnedFormat)
	f("Batches", encodeAll(t, 1, sampleBatches()[:1]), pinnedBatches)
	f("Sums", encodeAll(t, 1, summedBatches()), pinnedSums)
	f("Retention", EncodeRetention(-1, sampleCluster().Tiers), pinnedRetention)
	f("RetentionRule", EncodeRetentionRule(-1, retention.Rule{Pattern: "a*", MaxAgeSeconds: 86400}), pinnedRetentionRule)
	f("AcceptClock", EncodeAcceptClock(1_700_000_000_000), pinnedAcceptClock)
	f("Verify", EncodeVerify(-1, [16]byte{1, 15: 2}), pinnedVerify)
	f("Delete", EncodeRemoval(-1, &storage.Entry{Kind: storage.KindDelete, Deletion: sampleDeletion()}, commandid.None), pinnedDelete)
	f("Quarantine", EncodeRemoval(-1, &storage.Entry{Kind: storage.KindQuarantine, Quarantine: sampleQuarantine()}, commandid.None), pinnedQuarantine)
	f("DeleteInSteps", EncodeRemoval(-1, &storage.Entry{Kind: storage.KindDelete, Deletion: sampleDeletion(), InSteps: true}, commandid.None), pinnedDeleteInSteps)
	f("QuarantineInSteps", EncodeRemoval(-1, &storage.Entry{Kind: storage.KindQuarantine, Quarantine: sampleQuarantine(), InSteps: true}, commandid.None), pinnedQuarantineInSteps)
	f("RemovalStep", EncodeRemovalStep(-1, sampleStep()), pinnedRemovalStep)
	f("SetClock", EncodeSetClock(-1, 300), pinnedSetClock)
	f("Coarse", EncodeCoarse(-1, sampleCoarse()), pinnedCoarse)
	f("Token", EncodeToken(-1, sampleToken()), pinnedToken)
}

func TestEntry_DecodesPending(t *testing.T) {
	want := storage.Entry{ClockMs: -1, Kind: storage.KindPending, WriterTerm: 7, Pending: storage.PendingRecord{BeginsBase: true, Data: []byte("ab")}}
	entry := EncodePending(want.ClockMs, want.WriterTerm, want.Pending)
	if pinned := withChecksum("01160001" + "07" + "016162"); !bytes.Equal(entry, pinned) {
		t.Errorf("Pending = %x, want %x", entry, pinned)
	}
	if got, err := Decode(entry); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("Decode(Pending) = %+v, %v; want %+v", got, err, want)
	}

	for _, body := range []string{"07", "0704"} {
		if _, err := Decode(withChecksum("01160001" + body)); err == nil {
			t.Errorf("Decode accepted the body %s", body)
		}
	}
}

// A member stops at an entry that it cannot read. So during a rolling upgrade, every kind that may be written must be
// known to the previous release.
func TestEntry_HasNoKindThatNeedsANewFormat(t *testing.T) {
	const lastKindOfFormat11 = 25
	for kind := lastKindOfFormat11 + 1; kind <= math.MaxUint8; kind++ {
		_, err := Decode(appendChecksum(appendHeader(nil, byte(kind), 0)))
		if err == nil || !strings.Contains(err.Error(), "is unknown") {
			t.Errorf("Decode(kind %d) = %v, want an unknown kind: write it only in its cluster format, and test that", kind, err)
		}
	}
}

func TestEntry_HasACommandIDOnlyInSteps(t *testing.T) {
	const id commandid.ID = 0x0102030405060708
	f := func(e storage.Entry, want []byte, wantID commandid.ID) {
		t.Helper()
		entry := EncodeRemoval(e.ClockMs, &e, id)
		if !bytes.Equal(entry, want) {
			t.Errorf("entry is\n%x, want\n%x", entry, want)
		}
		if got, gotID, err := DecodeWithCommandID(entry); err != nil || gotID != wantID || !reflect.DeepEqual(got, e) {
			t.Errorf("DecodeWithCommandID(%x) = %+v, %x, %v; want %+v, %x", entry, got, gotID, err, e, wantID)
		}
	}
	extend := func(pinned, suffix string) []byte { return withChecksum(pinned[:len(pinned)-2*crc32.Size] + suffix) }

	deletion := storage.Entry{ClockMs: -1, Kind: storage.KindDelete, Deletion: sampleDeletion()}
	quarantine := storage.Entry{ClockMs: -1, Kind: storage.KindQuarantine, Quarantine: sampleQuarantine()}
	f(deletion, extend(pinnedDelete, ""), commandid.None)
	f(quarantine, extend(pinnedQuarantine, ""), commandid.None)

	deletion.InSteps, quarantine.InSteps = true, true
	f(deletion, extend(pinnedDeleteInSteps, "0102030405060708"), id)
	f(quarantine, extend(pinnedQuarantineInSteps, "0102030405060708"), id)

	deletion.IsBare, quarantine.IsBare = true, true
	f(deletion, extend("01 18"+pinnedDeleteInSteps[5:], "0102030405060708"), id)
	f(quarantine, extend("01 19"+pinnedQuarantineInSteps[5:], "0102030405060708"), id)

	for _, entry := range [][]byte{extend(pinnedDelete, "0102030405060708"), extend(pinnedDeleteInSteps, "01020304")} {
		if _, err := Decode(entry); err == nil {
			t.Errorf("Decode(%x) succeeds, want an error for the last bytes", entry)
		}
	}
}

func TestEntry_RoundTrip(t *testing.T) {
	tick, err := Decode(EncodeTick(-5))
	if want := (storage.Entry{ClockMs: -5, Kind: storage.KindTick}); err != nil || !reflect.DeepEqual(tick, want) {
		t.Errorf("Tick = %+v, %v, want %+v", tick, err, want)
	}
	cluster := sampleCluster()
	init, err := Decode(EncodeInit(9, cluster))
	if want := (storage.Entry{ClockMs: 9, Kind: storage.KindInit, Cluster: &cluster}); err != nil || !reflect.DeepEqual(init, want) {
		t.Errorf("Init = %+v, %v, want %+v", init, err, want)
	}
	retention, err := Decode(EncodeRetention(9, cluster.Tiers))
	if want := (storage.Entry{ClockMs: 9, Kind: storage.KindRetention, Tiers: cluster.Tiers}); err != nil || !reflect.DeepEqual(retention, want) {
		t.Errorf("Retention = %+v, %v, want %+v", retention, err, want)
	}
	accept, err := Decode(EncodeAcceptClock(9))
	if want := (storage.Entry{ClockMs: 9, Kind: storage.KindAcceptClock}); err != nil || !reflect.DeepEqual(accept, want) {
		t.Errorf("AcceptClock = %+v, %v, want %+v", accept, err, want)
	}
	got, err := Decode(encodeAll(t, math.MaxInt64, sampleBatches()))
	if err != nil {
		t.Fatalf("Batches: %v", err)
	}
	want := storage.Entry{ClockMs: math.MaxInt64, Kind: storage.KindBatches, Batches: sampleBatches()}
	want.Batches[0].Deltas[2].Sketch = []byte{}
	want.Batches[1].Deltas = []storage.Delta{}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("Batches =\n%+v, want\n%+v", got, want)
	}
}

func TestEntry_DecodesSums(t *testing.T) {
	got, err := Decode(encodeAll(t, 1, summedBatches()))
	if want := (storage.Entry{ClockMs: 1, Kind: storage.KindBatches, Batches: summedBatches()}); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("Sums =\n%+v, %v, want\n%+v", got, err, want)
	}
}

// Only an old log has this kind.
func TestEntry_DecodesMarked(t *testing.T) {
	entry, _ := hex.DecodeString(strings.ReplaceAll(pinnedMarked, " ", ""))
	got, err := Decode(entry)
	if want := (storage.Entry{ClockMs: -1, Kind: storage.KindMarked, Marked: sampleMarked()}); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("Marked =\n%+v, %v, want\n%+v", got, err, want)
	}
	large := storage.Marked{Marks: []storage.Mark{{Value: make([]byte, storage.MaxMarkBytes+1)}}}
	if _, err := appendStreamValues(nil, &large); err == nil {
		t.Error("a mark that no member reads is encoded")
	}
}

func TestEntry_EveryFlippedBitAndTruncationIsRejected(t *testing.T) {
	for _, entry := range [][]byte{encodeAll(t, 1, summedBatches()), encodeMarked(t, 1, sampleMarked()), EncodeTick(77), EncodeInit(1, sampleCluster()), encodeAll(t, 5, sampleBatches()), EncodeRetention(1, sampleCluster().Tiers), EncodeAcceptClock(3), EncodeVerify(4, [16]byte{5}), EncodeSetClock(6, 7)} {
		for i := range len(entry) * 8 {
			bad := bytes.Clone(entry)
			bad[i/8] ^= 1 << (i % 8)
			if e, err := Decode(bad); err == nil {
				t.Errorf("entry %x with bit %d flipped was read as %+v", entry, i, e)
			}
		}
		for n := range entry {
			if e, err := Decode(entry[:n]); err == nil {
				t.Errorf("first %d bytes of %x were read as %+v", n, entry, e)
			}
		}
	}
}

// withChecksum decodes hex and appends a valid checksum.
func withChecksum(hexBytes string) []byte {
	b, err := hex.DecodeString(strings.ReplaceAll(hexBytes, " ", ""))
	if err != nil {
		panic(err)
	}
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

func TestDecode_RejectsMalformedEntries(t *testing.T) {
	producer := strings.Repeat("00", 16)
	f := func(data []byte, want string) {
		t.Helper()
		_, err := Decode(data)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Decode(%x) = %v, want an error with %q", data, err, want)
		}
	}
	f(withChecksum("02 01 00 00"), "version 2")
	f(withChecksum("00 01 00 00"), "version 0")
	f(withChecksum("01 63 00 00"), "kind 99 is unknown: a newer program wrote it, update this member")
	f(withChecksum("01 06 00 00 00"), "verification: need 16 bytes, but only 1 are left")
	f(withChecksum("01 04 00 00 11"), "tiers: 17 exceeds the limit of 16")
	f(withChecksum("01 05 00 00 00"), "1 unexpected bytes after the last field")
	f(withChecksum("01 01 01 00"), "group: 1")
	f(withChecksum("01 01 00 00 00"), "1 unexpected bytes after the last field")
	f(withChecksum("01 02 00 00 00 07 00"), "cluster id: empty")
	f(withChecksum("01 03 00 00 ff ff ff ff 0f"), "batches: 4294967295 exceeds the limit of 0")
	f(withChecksum("01 03 00 00 01"+producer+"00 00 0000000000000000 00 00 00"), "seq: 0")
	f(withChecksum("01 03 00 00 01"+producer+"01 00 0000000000000000 02 01 05 00"), "refused entries: 1 are listed, want 2")
	f(withChecksum("01 03 00 00 01"+producer+"01 00 0000000000000000 02 02 05 00 00"), "do not ascend")
	f(withChecksum("01 03 00 00 01"+producer+"01 00 0000000000000000 00 00 01 00 00 00 00 00"), "metric: empty")
	f(withChecksum("01 03 00 00 01"+producer+"01 00 0000000000000000 00 00 01 01 6d 01 6e 00 00 05 01"), "sketch: need 5 bytes, but only 1 are left")
	f(withChecksum("01 0a 00 00 00 01 00"), "batch of a sum: index 0 is out of range for 0 batches")
	f(withChecksum("01 0a 00 00 01"+producer+"01 00 0000000000000000 00 00 00 01 00 00 00 00"), "deltas of a sum")
	f(withChecksum("01 0b 00 00 01 00 00 00 00"), "coarse span")
	f(withChecksum("01 0d 00 00 01 00 01"), "deltas: 1 exceeds the limit of 0")
	f(make([]byte, MaxEntryBytes+1), "at most")
}

func TestAppendBatch_RejectsInvalidBatches(t *testing.T) {
	f := func(want string, b storage.Batch) {
		t.Helper()
		if _, err := appendBatch(nil, &b); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("appendBatch(%+v) = %v, want %q", b, err, want)
		}
	}
	f("seq", storage.Batch{})
	f("deltas[0]", storage.Batch{Seq: 1, Deltas: []storage.Delta{{Metric: "m"}}})
	f("deltas[0]", storage.Batch{Seq: 1, Deltas: []storage.Delta{{Metric: strings.Repeat("m", maxNameLen+1), Node: "n"}}})
	f("refused", storage.Batch{Seq: 1, Refused: 2, RefusedEntries: []uint32{1}})
	f("refused", storage.Batch{Seq: 1, Refused: 2, RefusedEntries: []uint32{2, 1}})
}

func TestEncodePayloads_EqualsOnePayloadOfAllBatches(t *testing.T) {
	p, err := BatchPayload(summedBatches())
	if err != nil {
		t.Fatal(err)
	}
	want := encodeAll(t, 1, append(summedBatches(), summedBatches()...))
	if got := EncodePayloads(1, &p, &p); !bytes.Equal(got, want) {
		t.Errorf("EncodePayloads = %x, want %x", got, want)
	}
}

// An entry that Decode rejects would stop every member, at every start.
func TestBatchPayload_RejectsEntriesTooLargeToDecode(t *testing.T) {
	many := slices.Repeat([]storage.Batch{{Seq: 1}}, MaxBatches+1)
	large, largeSum := summedBatches(), summedBatches()
	large[1].Deltas[0].Sketch = make([]byte, MaxEntryBytes)
	largeSum[1].Deltas[1].Sketch = make([]byte, MaxEntryBytes/2)
	largeSum[1].Sums[0].Sketch = make([]byte, MaxEntryBytes/2)
	for name, batches := range map[string][]storage.Batch{"many batches": many, "large delta": large, "large sum": largeSum} {
		if _, err := BatchPayload(batches); !errors.Is(err, ErrTooLarge) {
			t.Errorf("%s: BatchPayload = %v, want ErrTooLarge", name, err)
		}
	}
	if _, err := Decode(encodeAll(t, 1, many[:MaxBatches])); err != nil {
		t.Errorf("Decode of MaxBatches batches = %v", err)
	}
}

func TestEntry_DecodesGaps(t *testing.T) {
	list := []storage.Marked{{Marks: []storage.Mark{}, Deltas: []storage.Delta{
		{Metric: "m", Node: "n", Start: 10, Sketch: []byte{0xaa}, Count: 1},
		{Metric: "m", Node: "n", Start: 20, Sketch: []byte{0xbb}, Count: 1, GapSeconds: 300},
	}}}
	const want = "0110000201" + "00" + "02" + "016d016e140101aa" + "0000140101bb" + "10" + "00ac02"
	entry := encodeMarked(t, 1, list)
	if !bytes.Equal(entry, withChecksum(want)) {
		t.Errorf("entry = %x, want %s and its checksum", entry, want)
	}
	if got, err := Decode(entry); err != nil || !reflect.DeepEqual(got.Marked, list) {
		t.Errorf("Decode = %+v, %v, want %+v", got.Marked, err, list)
	}
}

// pinnedCompressedStreams has three empty updates: two literal bytes, and a copy of eight.
const pinnedCompressedStreams = "01110002" + "0a" + "040300" + "1101"

func TestEntry_CompressesLargeStreams(t *testing.T) {
	if e, err := Decode(withChecksum(pinnedCompressedStreams)); err != nil || len(e.Marked) != 3 {
		t.Errorf("Decode(%s) = %+v, %v, want three updates", pinnedCompressedStreams, e, err)
	}
	for repeats, kind := range map[int]byte{1: KindStreams, 20: KindCompressedStreams} {
		list := slices.Repeat(sampleStreams(), repeats)
		p, err := MarkedPayload(list)
		if err != nil {
			t.Fatal(err)
		}
		entry := EncodePayloads(1, &p, &p)
		if e, err := Decode(entry); err != nil || entry[1] != kind || !reflect.DeepEqual(e.Marked, slices.Concat(list, list)) {
			t.Errorf("%d updates: kind %d decodes to %+v, %v, want kind %d and the same updates", repeats, entry[1], e, err, kind)
		}
	}
	for _, block := range []string{"", "0a040300", "ffffffff07"} {
		if _, err := Decode(withChecksum("01110002" + block)); err == nil || !strings.Contains(err.Error(), "compressed body") {
			t.Errorf("Decode(block %q) = %v, want an error about the compressed body", block, err)
		}
	}
}

func TestEntry_DecodesErase(t *testing.T) {
	want := storage.Entry{ClockMs: -1, Kind: storage.KindErase, WriterTerm: 7, Erased: erasure.Names{Metrics: []uint32{3, 4}, Nodes: []uint32{300}}}
	entry := EncodeErase(want.ClockMs, want.WriterTerm, want.Erased)
	if pinned := withChecksum("01170001" + "07" + "020300" + "01ac02"); !bytes.Equal(entry, pinned) {
		t.Errorf("Erase = %x, want %x", entry, pinned)
	}
	if got, err := Decode(entry); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("Decode(Erase) = %+v, %v; want %+v", got, err, want)
	}

	for _, body := range []string{"07", "0700", "07000000", "0781800200"} {
		if _, err := Decode(withChecksum("01170001" + body)); err == nil {
			t.Errorf("Decode accepted the body %s", body)
		}
	}
}
