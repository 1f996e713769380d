package storage

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/window"
)

// deleteRecord is a row of rows.TableDeletes. Without it, deleted values would look like values that never arrived, which
// an import and PromQL take from Prometheus. It is never changed or dropped. The key and the value are:
//
//	u64 BE hash of the metric name . u8 1 if it has a storedSpan, else 0 . u64 BE (serial + 2^63)
//	see Deletion.append . see Deletion.appendWords . zigzag clock (ms) . zigzag stored from (s)
type deleteRecord struct {
	// Deletion has the window as it was logged, and only hashes of its texts; see Deletion.Hide.
	Deletion
	// serial counts the deletes of ClusterFormat11 from 1. It is negative for an entry of oldDeleteList.
	serial  int64
	clockMs int64
	// storedFrom is the time at which the selected metrics began, or window.MaxTime if none had begun in the window.
	storedFrom int64
}

// pastSpan returns the window without the time after the delete, whose values it could not take.
func (r *deleteRecord) pastSpan(base window.Width) window.Span {
	return r.Span.Intersect(window.Span{From: window.MinTime, To: base.Bucket(r.clockMs / 1000).End()})
}

// storedSpan is pastSpan without the time that the cluster never had.
func (r *deleteRecord) storedSpan(base window.Width) window.Span {
	return r.pastSpan(base).Intersect(window.Span{From: r.storedFrom, To: window.MaxTime})
}

// mayBeWidened reports whether an earlier release may have merged the record from deletes of some label sets.
func (r *deleteRecord) mayBeWidened() bool {
	return r.serial < 0 && r.Metric == window.Metric(r.Metric).Name()+"{*}"
}

func (r *deleteRecord) nameHash() uint64 {
	hash, _ := erasure.ParseToken(window.Metric(r.Metric).Name())
	return hash
}

const deleteKeyBytes = 17

func (r *deleteRecord) key() []byte {
	key := append(binary.BigEndian.AppendUint64(nil, r.nameHash()), 0)
	if r.storedFrom != window.MaxTime {
		key[8] = 1
	}
	return binary.BigEndian.AppendUint64(key, uint64(r.serial-math.MinInt64))
}

func (r *deleteRecord) append(b []byte) []byte {
	b = r.appendWords(r.Deletion.append(b))
	return binary.AppendVarint(binary.AppendVarint(b, r.clockMs), r.storedFrom)
}

func parseDeleteRecord(key, payload []byte) (deleteRecord, error) {
	r := binread.Reader{Rest: payload}
	d := deleteRecord{Deletion: readDeletion(&r)}
	d.readWords(&r)
	d.clockMs = r.Varint("clock")
	d.storedFrom = r.Varint("start of the metrics")

	if len(key) == deleteKeyBytes {
		d.serial = int64(binary.BigEndian.Uint64(key[9:])) + math.MinInt64
	}
	if !bytes.Equal(key, d.key()) {
		r.Fail("the key is not that of the record")
	}
	return d, r.Done()
}

// appendWords writes
//
//	words of the metric . words of the nodes        see erasure.Words.Append
func (d *Deletion) appendWords(b []byte) []byte { return d.NodeWords.Append(d.MetricWords.Append(b)) }

func (d *Deletion) readWords(r *binread.Reader) {
	d.MetricWords = erasure.ReadWords(r)
	d.NodeWords = erasure.ReadWords(r)
}

// recordDelete records a command, if it is a delete.
func (sm *stateMachine) recordDelete(c *removalCommand, storedFrom int64) {
	if c.kind != removalDelete || sm.cluster.Format < ClusterFormat7 {
		return
	}

	s := &sm.appliedState
	r := deleteRecord{Deletion: c.Deletion, serial: s.deleteSerial + 1, clockMs: c.clockMs, storedFrom: storedFrom}
	if sm.cluster.Format < ClusterFormat11 {
		s.oldDeletes = s.oldDeletes.with(&r, sm.cluster.Tiers.Base())
		return
	}

	if r.storedSpan(sm.cluster.Tiers.Base()).Empty() {
		r.storedFrom = window.MaxTime
	}
	r.Deletion = r.hideWith(erasure.Token)
	s.deleteSerial = r.serial
	sm.addDeleteRecord(r)
}

func (sm *stateMachine) addDeleteRecord(r deleteRecord) {
	sm.currentHead.deletes = append(sm.currentHead.deletes, r)
	sm.currentHead.needsFlush = true
	sm.appliedState.deleteRowCount++
}

// oldDeleteList holds the deletes of the formats before ClusterFormat11, which moves them to the table. It is replaced,
// never modified. Its texts are in clear until an erasure. Releases up to 0.11.0 merge and drop its entries, so members
// may differ in it.
//
// An entry has the storedSpan of its delete. A delete without a start has a second entry, for the time before.
type oldDeleteList []Deletion

func (l oldDeleteList) with(r *deleteRecord, base window.Width) oldDeleteList {
	d := r.Deletion
	if d.Span = r.storedSpan(base); d.Span.Empty() {
		return l
	}

	l = append(slices.Clip(l), d)
	if r.Span.From == window.MinTime {
		d.Span = window.Span{From: window.MinTime, To: d.Span.From}
		l = append(l, d)
	}
	return l
}

func (l oldDeleteList) hide() oldDeleteList {
	return lists.Map(l, func(d Deletion) Deletion { return d.Hide() })
}

// record converts an entry.
func (l oldDeleteList) record(i int) deleteRecord {
	span := l[i].Span
	r := deleteRecord{Deletion: l[i].Hide(), serial: int64(math.MinInt32 + i), clockMs: 1000 * (span.To - 1), storedFrom: span.From}
	if span.From == window.MinTime {
		r.storedFrom = window.MaxTime
	}
	return r
}

// moveOldDeletes is part of the step to ClusterFormat11.
func (sm *stateMachine) moveOldDeletes() {
	s := &sm.appliedState
	for i := range s.oldDeletes {
		sm.addDeleteRecord(s.oldDeletes.record(i))
	}
	s.oldDeletes = nil
}
