// Package codec encodes and decodes the commands in the Raft log.
//
// Every Encode function takes the log clock in Unix milliseconds and returns a
// complete, checksummed entry. Decode turns one into the storage.Entry that the state
// machine applies. The byte layout is drawn in encode.go.
package codec

import (
	"encoding/binary"
	"hash/crc32"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/base/commandid"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// The entry format is frozen: every later release must read a log written by this one.
// A new command gets a new kind, and a new layout a new version. A member that
// encounters an unknown kind or version stops; it never skips an entry.
//
//	0         1        2
//	+---------+--------+-----------+--------------+-----------------+-----------+
//	| version | kind   | group     | clock        | body            | CRC-32C   |
//	| u8 = 1  | u8     | uvarint   | zigzag, ms   | by kind         | u32 BE    |
//	+---------+--------+-----------+--------------+-----------------+-----------+
//
// uvarint and zigzag are the variable-length integers of encoding/binary. The
// checksum covers every byte before it. The group is 0: there is one Raft group.
//
// kind 1, Tick: no body. It advances the log clock and is the first command of a term.
//
// kind 2, Init: the cluster ID and the settings chosen at bootstrap.
//
//	+-----------------+-----------+-------------+-------------------------------------+
//	| cluster id      | precision | tiers       | per tier, finest first:             |
//	| uvarint, bytes  | uvarint   | uvarint     |  width, keep node, keep fleet, s    |
//	|                 |           |             |  each uvarint                       |
//	+-----------------+-----------+-------------+-------------------------------------+
//
// kind 3, Batches: uvarint n, then n batches:
//
//	0                16
//	+----------------+---------+-----------+---------+------------------+-------------+
//	| producer       | seq     | seen      | hash    | refused          | deltas      |
//	| 16 bytes       | uvarint | zigzag ms | u64 BE  | see below        | see below   |
//	+----------------+---------+-----------+---------+------------------+-------------+
//
//	refused   uvarint count; uvarint k, the number of indices that follow, 0 or
//	          count; k uvarints: the first index, then each minus the one before
//	deltas    uvarint count, then per delta:
//
//	+------------------+------------------+-----------------+---------+----------------+
//	| metric           | node             | start           | values  | sketch         |
//	| uvarint, bytes   | uvarint, bytes   | zigzag s, minus | uvarint | uvarint, bytes |
//	| 0: as before     | 0: as before     | the one before  |         |                |
//	+------------------+------------------+-----------------+---------+----------------+
//
// kind 4, Retention: the new retention of each tier.
//
//	+-------------+-------------------------------------+
//	| tiers       | per tier, finest first:             |
//	| uvarint     |  width, keep node, keep fleet, s    |
//	|             |  each uvarint                       |
//	+-------------+-------------------------------------+
//
// kind 5, AcceptClock: no body. It confirms a jump of the log clock, so expiry
// resumes.
//
// kind 6, Verify: a verification ID of 16 bytes. The state does not change; every
// member hashes and checks its state as of this index.
//
// kind 7, Delete: removes the values that earlier entries recorded for a metric, a
// span of time and the matching nodes.
//
//	+----------------+----------+-------------+-------------+------------------+
//	| metric         | from     | to - from   | patterns    | per pattern      |
//	| uvarint, bytes | zigzag s | uvarint, s  | uvarint     | uvarint, bytes   |
//	+----------------+----------+-------------+-------------+------------------+
//
// An empty list of patterns matches every node. The years 1 to 9999 mean all time.
//
// kind 8, Quarantine: excludes the matching values of earlier and later entries from
// queries, or releases them.
//
//	+--------------------+-----------------+----------------+----------------+
//	| as in a Delete     | release         | reason         | by             |
//	|                    | uvarint, 0 or 1 | uvarint, bytes | uvarint, bytes |
//	+--------------------+-----------------+----------------+----------------+
//
// kind 9, SetClock: sets the log clock back to the given time.
//
//	+-----------------+
//	| time            |
//	| zigzag, ms      |
//	+-----------------+
//
// kind 10, Sums: the body of kind 3, followed by the sketches that the leader merged
// from the deltas while validating them: uvarint n, then n times
//
//	+---------+------------------+-----------------+----------------+
//	| batch   | first delta of a | deltas of these | sketch         |
//	| uvarint | metric and start | in the batch    | uvarint, bytes |
//	|         | uvarint          | uvarint         |                |
//	+---------+------------------+-----------------+----------------+
//
// kind 11, Coarse: spans in which the values of later entries have a reduced time
// resolution: uvarint n, then n times
//
//	+-----------------+------------+----------+-------------+
//	| name of metrics | width      | from     | to - from   |
//	| uvarint, bytes  | uvarint, s | zigzag s | uvarint, s  |
//	+-----------------+------------+----------+-------------+
//
// kind 12, Token: the new state of one token; see storage.Token.AppendBinary.
//
// kind 13, Marked: a compare-and-swap on stream checkpoints (marks). The deltas are
// recorded only if every checkpoint still has the given hash: uvarint n, then n times
//
//	+---------+---------------------------------------+-------------------+
//	| marks   | per mark: key, 16 bytes . hash of the | deltas, as kind 3 |
//	| uvarint | value before, u64 BE . value,         | has them          |
//	|         | uvarint, bytes                        |                   |
//	+---------+---------------------------------------+-------------------+
//
// kind 14, Format: the cluster format to enable, a uvarint.
//
// kind 15, InitFormat: the body of kind 2, then that of kind 14. A new cluster thus
// never exists without its format.
//
// kind 16, Streams: kind 13 with the additions of cluster format 2. Each element ends
// with a byte of flags, and the fields that these announce:
//
//	+-------+----------------+-------------------+------------------------------------+
//	| flags | 1: sender, one | 2: family, u64 BE | 4: uvarint n, then n reports:      |
//	| u8    | mark as above  | . size, uvarint   | metric . node . start as in a      |
//	|       |                |                   | delta . ended, uvarint, 0 or 1     |
//	+-------+----------------+-------------------+------------------------------------+
//
// Flag 8 sets storage.Marked.Forget for the removed checkpoints. Flag 16 needs cluster
// format 7. It announces one uvarint per delta, its GapSeconds, before the reports.
//
// kind 17, CompressedStreams: the body of kind 16 as one Snappy block. Streams repeat their labels and
// bucket edges. The decompressed body has at most MaxEntryBytes.
//
// kind 18, RetentionRule: see retention.Rule.Append.
//
// kind 19, DeleteInSteps, and kind 20, QuarantineInSteps: the bodies of kinds 7 and 8, and then, if the
// command has one, its ID in 8 big-endian bytes. Entries of kind 21 then apply the command to its metrics.
//
// kind 21, RemovalStep: see storage.RemovalStep.Append.
//
// kind 22, Pending: the writer's term, a uvarint, and then see storage.PendingRecord.Append.
//
// kind 23, Erase: the writer's term, a uvarint, and then see erasure.Names.Append.
//
// kind 24, BareDelete, and kind 25, BareRelease: kinds 19 and 20 with storage.Entry.IsBare.
//
// "As before" refers to the previous delta of the batch; the first start is relative
// to zero. A batch usually has few metrics or few nodes, and one or two starts, so a
// delta takes about 5 bytes plus its sketch and the name that changed.
const entryVersion = 1

// Entry kinds as stored in the log. Numbers are never reused. They are independent of
// storage.Kind.
const (
	KindTick    = 1
	KindInit    = 2
	KindBatches = 3

	KindRetention   = 4
	KindAcceptClock = 5

	KindVerify     = 6
	KindDelete     = 7
	KindQuarantine = 8
	KindSetClock   = 9
	KindSums       = 10

	KindCoarse = 11
	KindToken  = 12
	KindMarked = 13

	KindStreams           = 16
	KindCompressedStreams = 17
	KindRetentionRule     = 18

	KindDeleteInSteps     = 19
	KindQuarantineInSteps = 20
	KindRemovalStep       = 21

	KindPending = 22
	KindErase   = 23

	KindBareDelete  = 24
	KindBareRelease = 25

	KindFormat     = 14
	KindInitFormat = 15
)

const (
	// MaxEntryBytes limits the size of one encoded entry.
	MaxEntryBytes = 16 << 20

	// MaxBatches limits the number of batches in one entry.
	MaxBatches = 1 << 16

	// MaxPendingBytes limits the data of a record of the pending list.
	MaxPendingBytes = MaxEntryBytes - entryOverhead - binary.MaxVarintLen64

	// MaxClusterID limits the length of a cluster ID in bytes.
	MaxClusterID = 64

	// entryOverhead is an upper bound on the bytes of an entry's header, item count and checksum.
	entryOverhead = 2 + 2*binary.MaxVarintLen64 + binary.MaxVarintLen32 + crc32.Size

	maxTiers      = 16
	maxDeltas     = 1 << 20 // maximum number of deltas in one batch
	minBatchBytes = 16 + 1 + 1 + 8 + 2 + 1
	minDeltaBytes = 5
	minMarkBytes  = 16 + 8 + 1
	maxNameLen    = 1 << 12 // equals window.MaxMetricBytes; node names are shorter
)

// In an entry of KindStreams, each stream update has a byte of these flags. They tell which
// optional fields follow.
const (
	flagHasSender = 1 << iota
	flagHasFamily
	flagHasReports
	flagForget
	flagHasGaps
	allStreamFlags = flagHasSender | flagHasFamily | flagHasReports | flagForget | flagHasGaps
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// appendHeader appends the version, kind, Raft group and log clock with which every entry starts.
func appendHeader(b []byte, kind byte, clockMs int64) []byte {
	b = append(b, entryVersion, kind)
	b = binary.AppendUvarint(b, 0) // Raft group number
	return binary.AppendVarint(b, clockMs)
}

func appendChecksum(b []byte) []byte {
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// EncodeTick returns an entry that only advances the log clock.
func EncodeTick(clockMs int64) []byte {
	return appendChecksum(appendHeader(nil, KindTick, clockMs))
}

// EncodeInit returns an entry that initialises the cluster.
func EncodeInit(clockMs int64, c storage.Cluster) []byte {
	if c.Format == 0 {
		return appendChecksum(appendCluster(appendHeader(nil, KindInit, clockMs), c))
	}
	b := appendCluster(appendHeader(nil, KindInitFormat, clockMs), c)
	return appendChecksum(binary.AppendUvarint(b, uint64(c.Format)))
}

// EncodeFormat returns an entry that enables a cluster format.
func EncodeFormat(clockMs int64, f storage.ClusterFormat) []byte {
	return appendChecksum(binary.AppendUvarint(appendHeader(nil, KindFormat, clockMs), uint64(f)))
}

func appendCluster(b []byte, c storage.Cluster) []byte {
	b = binary.AppendUvarint(b, uint64(len(c.ID)))
	b = append(b, c.ID...)
	b = binary.AppendUvarint(b, uint64(c.Precision))
	return appendTiers(b, c.Tiers)
}

func appendTiers(b []byte, tiers window.Tiers) []byte {
	b = binary.AppendUvarint(b, uint64(len(tiers)))
	for _, t := range tiers {
		b = binary.AppendUvarint(b, uint64(t.Width))
		b = binary.AppendUvarint(b, uint64(t.KeepNode))
		b = binary.AppendUvarint(b, uint64(t.KeepFleet))
	}
	return b
}

// EncodeRetention returns an entry that changes the retention of the tiers.
func EncodeRetention(clockMs int64, tiers window.Tiers) []byte {
	return appendChecksum(appendTiers(appendHeader(nil, KindRetention, clockMs), tiers))
}

// EncodeAcceptClock returns an entry that confirms a jump of the log clock.
func EncodeAcceptClock(clockMs int64) []byte {
	return appendChecksum(appendHeader(nil, KindAcceptClock, clockMs))
}

// EncodeSetClock returns an entry that sets the log clock back to toMs.
func EncodeSetClock(clockMs, toMs int64) []byte {
	return appendChecksum(binary.AppendVarint(appendHeader(nil, KindSetClock, clockMs), toMs))
}

// EncodeCoarse returns an entry that declares time spans whose values will arrive merged into wide
// buckets.
func EncodeCoarse(clockMs int64, list []storage.Coarse) []byte {
	b := binary.AppendUvarint(appendHeader(nil, KindCoarse, clockMs), uint64(len(list)))
	for _, c := range list {
		b = binary.AppendUvarint(binread.AppendBytes(b, c.Name), uint64(c.Width))
		b = binary.AppendVarint(b, c.Span.From)
		b = binary.AppendUvarint(b, uint64(c.Span.Seconds()))
	}
	return appendChecksum(b)
}

// EncodeToken returns an entry that creates or replaces a token.
func EncodeToken(clockMs int64, t *storage.Token) []byte {
	return appendChecksum(t.AppendBinary(appendHeader(nil, KindToken, clockMs)))
}

// EncodeRetentionRule returns an entry that sets or removes a retention rule.
func EncodeRetentionRule(clockMs int64, rule retention.Rule) []byte {
	return appendChecksum(rule.Append(appendHeader(nil, KindRetentionRule, clockMs)))
}

// EncodeVerify returns an entry that starts the verification id.
func EncodeVerify(clockMs int64, id [16]byte) []byte {
	return appendChecksum(append(appendHeader(nil, KindVerify, clockMs), id[:]...))
}

// EncodeRemoval returns the entry for e, which is of storage.KindDelete or storage.KindQuarantine. Only the
// kinds for e.InSteps have a command ID.
func EncodeRemoval(clockMs int64, e *storage.Entry, id commandid.ID) []byte {
	b := appendHeader(nil, KindOfRemoval(e), clockMs)
	if e.Kind == storage.KindDelete {
		b = appendDeletion(b, e.Deletion)
	} else {
		b = appendQuarantine(b, e.Quarantine)
	}

	if e.InSteps && id != commandid.None {
		b = binary.BigEndian.AppendUint64(b, uint64(id))
	}
	return appendChecksum(b)
}

func appendQuarantine(b []byte, q *storage.Quarantine) []byte {
	release := byte(0)
	if q.Release {
		release = 1
	}
	b = append(appendDeletion(b, &q.Deletion), release)
	return binread.AppendBytes(binread.AppendBytes(b, q.Reason), q.By)
}

// KindOfRemoval returns the kind that EncodeRemoval gives to e.
func KindOfRemoval(e *storage.Entry) byte {
	switch {
	case e.Kind == storage.KindDelete && e.IsBare:
		return KindBareDelete
	case e.IsBare:
		return KindBareRelease
	case e.Kind == storage.KindDelete && e.InSteps:
		return KindDeleteInSteps
	case e.Kind == storage.KindDelete:
		return KindDelete
	case e.InSteps:
		return KindQuarantineInSteps
	}
	return KindQuarantine
}

// EncodeRemovalStep returns an entry that continues a delete, quarantine or release.
func EncodeRemovalStep(clockMs int64, step *storage.RemovalStep) []byte {
	return appendChecksum(step.Append(appendHeader(nil, KindRemovalStep, clockMs)))
}

// EncodePending returns an entry that appends a record to the pending list, if it is committed in the given term.
func EncodePending(clockMs int64, term uint64, r storage.PendingRecord) []byte {
	return appendChecksum(r.Append(binary.AppendUvarint(appendHeader(nil, KindPending, clockMs), term)))
}

// EncodeErase returns an entry that erases names, if it is committed in the given term.
func EncodeErase(clockMs int64, term uint64, names erasure.Names) []byte {
	return appendChecksum(names.Append(binary.AppendUvarint(appendHeader(nil, KindErase, clockMs), term)))
}

func appendDeletion(b []byte, d *storage.Deletion) []byte {
	b = binread.AppendBytes(b, d.Metric)
	b = binary.AppendVarint(b, d.Span.From)
	b = binary.AppendUvarint(b, uint64(d.Span.To-d.Span.From))
	b = binary.AppendUvarint(b, uint64(len(d.Nodes)))
	for _, p := range d.Nodes {
		b = binread.AppendBytes(b, p)
	}
	return b
}
