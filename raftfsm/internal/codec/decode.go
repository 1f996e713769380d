package codec

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"unsafe"

	"github.com/klauspost/compress/snappy"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/base/commandid"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Decode parses one log entry. Sketches and names in the result alias data, which
// must not change while they are in use. Allocation is proportional to the decompressed size.
func Decode(data []byte) (storage.Entry, error) {
	e, _, err := DecodeWithCommandID(data)
	return e, err
}

// DecodeWithCommandID is Decode, and also returns the ID that EncodeRemoval has stored. The ID is no part of
// the state.
func DecodeWithCommandID(data []byte) (storage.Entry, commandid.ID, error) {
	var e storage.Entry
	r := entryReader{Reader: binread.Reader{Rest: data, AllowOverlong: true}}
	if err := r.readEntry(&e); err != nil {
		return storage.Entry{}, commandid.None, err
	}
	return e, r.commandID, nil
}

// entryReader has a method for each compound field of an entry.
type entryReader struct {
	binread.Reader
	commandID commandid.ID // set by readEntry
}

func (r *entryReader) readEntry(e *storage.Entry) error {
	if len(r.Rest) > MaxEntryBytes {
		return fmt.Errorf("entry has %d bytes, at most %d are allowed", len(r.Rest), MaxEntryBytes)
	}
	if len(r.Rest) < 4+crc32.Size {
		return fmt.Errorf("entry of %d bytes is too short", len(r.Rest))
	}
	// Check the version before the checksum, because a later version may store the checksum
	// elsewhere.
	if v := r.Rest[0]; v != entryVersion {
		return fmt.Errorf("entry has version %d, this program reads %d: a newer program wrote it", v, entryVersion)
	}
	end := len(r.Rest) - crc32.Size
	if got, want := crc32.Checksum(r.Rest[:end], castagnoli), binary.BigEndian.Uint32(r.Rest[end:]); got != want {
		return fmt.Errorf("checksum %08x, want %08x: the entry is damaged", got, want)
	}
	kind := r.Rest[1]
	r.Rest = r.Rest[2:end]
	r.Number("group", 0)
	e.ClockMs = r.Varint("clock")
	switch kind {
	case KindTick:
		e.Kind = storage.KindTick
	case KindInit:
		e.Kind, e.Cluster = storage.KindInit, r.readCluster()
	case KindInitFormat:
		e.Kind, e.Cluster = storage.KindInit, r.readCluster()
		e.Cluster.Format = r.readFormat()
	case KindFormat:
		e.Kind, e.Format = storage.KindFormat, r.readFormat()
	case KindBatches:
		e.Kind, e.Batches = storage.KindBatches, r.readBatches()
	case KindSums:
		e.Kind, e.Batches = storage.KindBatches, r.readBatches()
		r.readMergedSketches(e.Batches)
	case KindRetention:
		e.Kind, e.Tiers = storage.KindRetention, r.readTiers()
	case KindRetentionRule:
		e.Kind, e.RetentionRule = storage.KindRetentionRule, new(retention.ReadRule(&r.Reader))
	case KindAcceptClock:
		e.Kind = storage.KindAcceptClock
	case KindCoarse:
		e.Kind, e.Coarse = storage.KindCoarse, r.readCoarseValueSpans()
	case KindToken:
		t, err := storage.ParseToken(r.Next("token", len(r.Rest)))
		if err != nil {
			r.Fail("%v", err)
		}
		e.Kind, e.Token = storage.KindToken, &t
	case KindMarked, KindStreams:
		e.Kind, e.Marked = storage.KindMarked, r.readStreamValues(kind)
	case KindCompressedStreams:
		r.decompressRest()
		e.Kind, e.Marked = storage.KindMarked, r.readStreamValues(KindStreams)
	case KindVerify:
		e.Kind = storage.KindVerify
		copy(e.Verification[:], r.Next("verification", len(e.Verification)))
	case KindDelete, KindDeleteInSteps, KindBareDelete:
		e.Kind, e.Deletion = storage.KindDelete, r.readDeletion()
		e.InSteps, e.IsBare = kind != KindDelete, kind == KindBareDelete
	case KindQuarantine, KindQuarantineInSteps, KindBareRelease:
		e.Kind, e.Quarantine = storage.KindQuarantine, r.readQuarantine()
		e.InSteps, e.IsBare = kind != KindQuarantine, kind == KindBareRelease
	case KindRemovalStep:
		e.Kind, e.RemovalStep = storage.KindRemovalStep, storage.ReadRemovalStep(&r.Reader)
	case KindPending:
		e.Kind, e.WriterTerm = storage.KindPending, r.Uvarint("term")
		var err error
		if e.Pending, err = storage.ParsePendingRecord(r.Next("record", len(r.Rest))); err != nil {
			r.Fail("%v", err)
		}
	case KindErase:
		e.Kind, e.WriterTerm = storage.KindErase, r.Uvarint("term")
		e.Erased = erasure.ReadNames(&r.Reader)
	case KindSetClock:
		e.Kind, e.SetMs = storage.KindSetClock, r.Varint("time")
	default:
		r.Fail("kind %d is unknown: a newer program wrote it, update this member", kind)
	}

	if e.InSteps && len(r.Rest) > 0 {
		r.commandID = commandid.ID(r.Uint64("command ID"))
	}
	return r.Done()
}

// decompressRest replaces the unread bytes, a Snappy block, by their content.
func (r *entryReader) decompressRest() {
	size, err := snappy.DecodedLen(r.Rest)
	if err == nil && size > MaxEntryBytes {
		err = ErrTooLarge
	}
	if err == nil {
		r.Rest, err = snappy.Decode(nil, r.Rest)
	}
	if err != nil {
		r.Fail("compressed body: %v", err)
	}
}

func (r *entryReader) readCluster() *storage.Cluster {
	c := &storage.Cluster{ID: string(r.Bytes("cluster id", MaxClusterID))}
	c.Precision = int(r.Number("precision", 255))
	c.Tiers = r.readTiers()
	if r.Err == nil && c.ID == "" {
		r.Fail("cluster id: empty")
	}
	return c
}

// readFormat reads a cluster format, and fails if this program does not support it. The check is in
// the decoder because offline tools decode entries without applying them.
func (r *entryReader) readFormat() storage.ClusterFormat {
	f := storage.ClusterFormat(r.Number("cluster format", math.MaxUint32))
	if f > storage.LatestClusterFormat() {
		r.Fail("cluster format %d is not supported: a newer program wrote it, update this member", f)
	}
	return f
}

func (r *entryReader) readTiers() (tiers window.Tiers) {
	for range r.Number("tiers", maxTiers) {
		tiers = append(tiers, window.Tier{
			Width:     window.Width(r.Number("width", math.MaxInt64)),
			KeepNode:  int64(r.Number("keep node", math.MaxInt64)),
			KeepFleet: int64(r.Number("keep fleet", math.MaxInt64)),
		})
	}
	return tiers
}

func (r *entryReader) readDeletion() *storage.Deletion {
	d := &storage.Deletion{Metric: r.readText("metric", window.MaxSelectorBytes)}
	d.Span.From = r.Varint("from")
	length := r.Number("to", uint64(window.MaxTime-window.MinTime))
	if d.Span.To = d.Span.From + int64(length); r.Err == nil && (d.Span.From < window.MinTime || d.Span.To > window.MaxTime) {
		r.Fail("from and to: the span to delete is outside the years 1 to 9999")
	}
	for range r.Number("patterns", window.MaxGlobs) {
		d.Nodes = append(d.Nodes, r.readText("pattern", window.MaxGlobBytes))
	}
	return d
}

func (r *entryReader) readCoarseValueSpans() (list []storage.Coarse) {
	for range r.Number("coarse spans", uint64(len(r.Rest))) {
		c := storage.Coarse{Name: r.readText("name", window.MaxMetricBytes), Width: window.Width(r.Number("width", math.MaxInt32))}
		c.Span.From = r.Varint("from")
		c.Span.To = c.Span.From + int64(r.Number("to", uint64(window.MaxTime-window.MinTime)))
		if err := c.Check(); r.Err == nil && err != nil {
			r.Fail("coarse span: %v", err)
		}
		if r.Err != nil {
			return nil
		}
		list = append(list, c)
	}
	return list
}

func (r *entryReader) readQuarantine() *storage.Quarantine {
	return &storage.Quarantine{
		Deletion: *r.readDeletion(), Release: r.Number("release", 1) == 1,
		Reason: r.readText("reason", storage.MaxReasonBytes), By: r.readText("by", storage.MaxReasonBytes),
	}
}

func (r *entryReader) readText(field string, limit int) string {
	return string(r.Bytes(field, limit))
}

func (r *entryReader) readBatches() []storage.Batch {
	n := r.Number("batches", min(MaxBatches, uint64(len(r.Rest)/minBatchBytes)))
	if r.Err != nil {
		return nil
	}
	batches := make([]storage.Batch, n)
	for i := range batches {
		r.readBatch(&batches[i])
		if r.Err != nil {
			return nil
		}
	}
	return batches
}

func (r *entryReader) readBatch(b *storage.Batch) {
	copy(b.Producer[:], r.Next("producer", len(b.Producer)))
	b.Seq = r.Uvarint("seq")
	b.SeenMs = r.Varint("seen")
	b.Hash = r.Uint64("hash")
	r.readRejectedDeltaIndexes(b)
	if r.Err == nil && b.Seq == 0 {
		r.Fail("seq: 0, numbers start at 1")
	}
	b.Deltas = r.readDeltas()
}

func (r *entryReader) readDeltas() []storage.Delta {
	n := r.Number("deltas", min(maxDeltas, uint64(len(r.Rest)/minDeltaBytes)))
	if r.Err != nil {
		return nil
	}
	deltas := make([]storage.Delta, n)
	var metric, node string
	var start int64
	for i := range deltas {
		d := &deltas[i]
		metric, node = r.readNameOrReusePrevious("metric", metric), r.readNameOrReusePrevious("node", node)
		start += r.Varint("start")
		d.Metric, d.Node, d.Start = metric, node, start
		d.Count = r.Uvarint("values")
		d.Sketch = r.Bytes("sketch", MaxEntryBytes)
		if r.Err != nil {
			return nil
		}
	}
	return deltas
}

func (r *entryReader) readStreamValues(kind byte) []storage.Marked {
	list := make([]storage.Marked, r.Number("marked", min(MaxBatches, uint64(len(r.Rest)/2))))
	for i := range list {
		m := &list[i]
		m.Marks = make([]storage.Mark, r.Number("marks", uint64(len(r.Rest)/minMarkBytes)))
		for k := range m.Marks {
			r.readMark(&m.Marks[k])
		}
		m.Deltas = r.readDeltas()
		if kind == KindStreams {
			r.readOptionalStreamFields(m)
		}
		if r.Err != nil {
			return nil
		}
	}
	return list
}

func (r *entryReader) readMark(m *storage.Mark) {
	copy(m.Key[:], r.Next("key", len(m.Key)))
	m.Before = r.Uint64("before")
	m.Value = r.Bytes("value", storage.MaxMarkBytes)
}

// readOptionalStreamFields decodes the optional fields of a stream update: Forget, Sender, Family,
// FamilySize, gaps and Reports. Only entries of KindStreams have these fields.
func (r *entryReader) readOptionalStreamFields(m *storage.Marked) {
	flags := r.Number("flags", allStreamFlags)
	m.Forget = flags&flagForget != 0
	if flags&flagHasSender != 0 {
		m.Sender = new(storage.Mark)
		r.readMark(m.Sender)
	}
	if flags&flagHasFamily != 0 {
		m.Family = r.Uint64("family")
		m.FamilySize = uint32(r.Number("family size", math.MaxUint32))
		if m.Family == 0 {
			r.Fail("family: 0 is not a valid ID")
		}
	}
	if flags&flagHasGaps != 0 {
		for i := range m.Deltas {
			m.Deltas[i].GapSeconds = uint32(r.Number("gap", math.MaxUint32))
		}
	}
	if flags&flagHasReports == 0 {
		return
	}
	var last storage.SeriesReport
	for n := r.Number("reports", uint64(len(r.Rest))); n > 0 && r.Err == nil; n-- {
		last.Metric, last.Node = r.readNameOrReusePrevious("metric", last.Metric), r.readNameOrReusePrevious("node", last.Node)
		last.At += r.Varint("start")
		last.Ended = r.Number("ended", 1) == 1
		m.Reports = append(m.Reports, last)
	}
}

// readMergedSketches reads the sketches that the leader merged from the deltas of each batch, and
// stores them in Batch.Sums.
func (r *entryReader) readMergedSketches(batches []storage.Batch) {
	for range r.Number("sums", uint64(len(r.Rest))) {
		at := r.Number("batch of a sum", uint64(len(batches)))
		if r.Err == nil && at >= uint64(len(batches)) {
			r.Fail("batch of a sum: index %d is out of range for %d batches", at, len(batches))
		}
		if r.Err != nil {
			return
		}
		b := &batches[at]
		first := r.Number("first delta of a sum", uint64(len(b.Deltas)))
		deltas := r.Number("deltas of a sum", uint64(len(b.Deltas)))
		if r.Err == nil && (deltas == 0 || first+deltas > uint64(len(b.Deltas))) {
			r.Fail("deltas of a sum: %d deltas from index %d do not fit a batch of %d", deltas, first, len(b.Deltas))
		}
		sketch := r.Bytes("sum", MaxEntryBytes)
		if r.Err != nil {
			return
		}
		d := &b.Deltas[first]
		b.Sums = append(b.Sums, storage.Sum{Metric: d.Metric, Start: d.Start, Deltas: int(deltas), Sketch: sketch})
	}
}

func (r *entryReader) readNameOrReusePrevious(field, previous string) string {
	n := r.Number(field, maxNameLen)
	if n == 0 {
		if previous == "" {
			r.Fail("%s: empty", field)
		}
		return previous
	}
	// Point into the entry's bytes instead of copying the name. Storage already holds most names,
	// so it would discard the copy at once.
	if b := r.Next(field, int(n)); b != nil {
		return unsafe.String(&b[0], len(b))
	}
	return ""
}

func (r *entryReader) readRejectedDeltaIndexes(b *storage.Batch) {
	b.Refused = uint32(r.Number("refused", math.MaxUint32))
	n := r.Number("refused entries", min(uint64(b.Refused), uint64(len(r.Rest))))
	if r.Err != nil || n == 0 {
		return
	}
	if n != uint64(b.Refused) {
		r.Fail("refused entries: %d are listed, want %d", n, b.Refused)
		return
	}
	b.RefusedEntries = make([]uint32, n)
	var index uint64
	for i := range b.RefusedEntries {
		step := r.Number("refused entry", math.MaxUint32)
		if index += step; index > math.MaxUint32 || i > 0 && step == 0 {
			r.Fail("refused entry: the indices of the rejected entries do not ascend")
		}
		if r.Err != nil {
			return
		}
		b.RefusedEntries[i] = uint32(index)
	}
}
