package storage

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Size limits for decoding, in bytes.
const (
	maxClusterIDBytes     = 256
	maxConfigurationBytes = 1 << 20
)

// state holds the state machine's counters, clocks and small lists as of one log index. Its
// encoding is:
//
//	uvarint index . uvarint term . zigzag clock (ms) . uvarint total values
//	uvarint metrics . uvarint nodes              in the catalogue
//	uvarint tiers . per tier: zigzag rolled up to (s)
//	per tier: uvarint metric . uvarint node (rollup progress) . zigzag node cutoff (s) . zigzag fleet cutoff (s)
//	zigzag expiry clock (ms) . zigzag suspended at (ms)
//	zigzag peak of the log clock (ms) . zigzag peak of the expiry clock (ms)
//	uvarint removals . per removal: see removal.append
//	per removal: see removal.appendQuarantineFields . uvarint quarantine rules . per rule: see Ruling.append
//	uvarint coarse spans . per span: see Coarse.append
//	uvarint tokens . per token: see Token.AppendBinary
//	uvarint rows in the marks table
//	uvarint rows in the liveness table . zigzag start of liveness records (s)
//	uvarint sets of totals . uvarint totals
//	uvarint rows in the gaps table
//	uvarint old deletes . per delete: see Deletion.append
//	uvarint archive version . uvarint archived metrics . zigzag end of their values (s) . uvarint converting
//	see retention.Rules.Append . see retention.Version.Append
//	uvarint unfinished removals . see unfinishedRemoval
//	uvarint rows in the pending table
//	per old delete: see Deletion.appendWords
//	uvarint rows in the deletes table . uvarint serial of the last delete
//
// Before init the record ends after the third line. The lines from the peaks on are optional:
// unused lines at the end are omitted, and an unused line before a used one is written as zero. The
// peaks are unused unless the clock is below them after a rewind. A release that does not know the
// trailing fields rejects the file.
type state struct {
	index, term            uint64
	clockMs                int64
	ingestedValueCount     uint64 // number of values ever ingested, at most MaxTotal
	metricCount, nodeCount uint32
	// rolledUpUntil is the rollup watermark of each tier: all earlier buckets of the tier are in
	// the file. It is window.MinTime before the first rollup, and unused for the base tier. It
	// follows the log clock as fast as flushes allow, and query results do not depend on it.
	rolledUpUntil []int64
	// rollupProgress records, per tier, where an unfinished rollup resumes. It names the next
	// series to roll up in the bucket that starts at rolledUpUntil. All earlier series are done. A
	// metric gets its fleet row only when all its series are done.
	rollupProgress []rows.SeriesKey
	// cutoffs holds the retention cutoff of each tier; older rows are hidden. The slices are
	// replaced, never modified.
	cutoffs retentionCutoffs
	// expiryClockMs is the expiry clock, which drives retention. It equals the log clock, except
	// that it stops after a suspicious jump. expirySuspendedAtMs is the log clock after that jump,
	// or 0 if expiry is running.
	expiryClockMs, expirySuspendedAtMs int64
	// peakClockMs and peakExpiryClockMs are the highest values that clockMs and expiryClockMs had
	// before a clock rewind. peakClockMs is 0 if there was no rewind, or if both clocks have caught
	// up.
	peakClockMs, peakExpiryClockMs int64
	// pendingRemovals lists, in log order, the deletes and quarantines whose rows are not fully
	// rewritten yet. Readers wait for them, so results do not depend on their progress.
	pendingRemovals []removal
	// quarantineRules lists the active and recently ended quarantine rules. The slice is replaced,
	// never modified.
	quarantineRules quarantineRuleList
	// coarseSpans lists the spans that contain coarse values.
	coarseSpans coarseSpanList
	// tokens lists the access tokens. If it is empty, all requests are allowed.
	tokens tokenList
	// markCount is the number of marks, including expired ones that still have a row.
	markCount uint32
	// livenessRowCount is the number of rows in the liveness table. Only the flush maintains it.
	livenessRowCount uint64
	// livenessEnabledAt is the log clock, in seconds, at which the cluster was upgraded to
	// ClusterFormat2 and began to record liveness. It is 0 before that upgrade, and in a cluster
	// that never had an older format.
	livenessEnabledAt int64
	// numTotals is the number of totals that this member has created. numTotalSets is the number of
	// sets of totals, one per metric name and label. Neither is replicated.
	numTotalSets, numTotals uint32
	// gapRowCount is the number of rows in the gaps table. Only the flush maintains it.
	gapRowCount uint64
	// oldDeletes is empty from ClusterFormat11 on, which has a table of deletes instead.
	oldDeletes     oldDeleteList
	deleteRowCount uint64
	deleteSerial   int64
	// archive describes the archive of the file. Only the writers of the file maintain it.
	archive archiveState
	// retentionRules gives some names a maximum age. The file has no rows that had expired in the version
	// sweptRules, which only the flush maintains.
	retentionRules retention.Rules
	sweptRules     retention.Version
	// unfinishedRemovals lists the commands that wait for further steps.
	unfinishedRemovals unfinishedRemovalList
	// pendingList has a table of its own, so readState returns only its length, pendingRowCount.
	pendingList     pendingList
	pendingRowCount uint32
}

// archiveState is the zero value in a file without an archive.
type archiveState struct {
	version     uint64 // raised whenever metrics or nodes leave memory
	metricCount uint32
	valuesEnd   int64 // no archived metric has a later bucket
	// isConverting means that the first conversion of the file is unfinished; see archiveBeforeLoad.
	isConverting bool
}

func (a archiveState) exists() bool { return a.version > 0 }

func (a archiveState) append(b []byte) []byte {
	b = binary.AppendUvarint(b, a.version)
	b = binary.AppendUvarint(b, uint64(a.metricCount))
	b = binary.AppendVarint(b, a.valuesEnd)
	if a.isConverting {
		return append(b, 1)
	}
	return append(b, 0)
}

// rowDropCutoffs returns, per tier, the time before which rows may be deleted from the file.
// Expired rows stay until they are rolled up into the next tier.
func (s *state) rowDropCutoffs(kind rowKind) []int64 {
	dropped := make([]int64, len(s.cutoffs.forRowKind(kind)))
	for tier := range dropped {
		dropped[tier] = s.rowDropCutoff(tier, kind)
	}
	return dropped
}

// rowDropCutoff returns the time before which the node rows or fleet rows of one tier may be
// deleted from the file.
func (s *state) rowDropCutoff(tier int, kind rowKind) int64 {
	cutoffs := s.cutoffs.forRowKind(kind)
	if tier == len(cutoffs)-1 {
		return cutoffs[tier]
	}
	return min(cutoffs[tier], s.rolledUpUntil[tier+1])
}

// isRowInPartialRollup reports whether a node row belongs to a partly rolled-up bucket, which has
// no fleet row yet.
func (s *state) isRowInPartialRollup(tier int, w window.Width, k rows.Key) bool {
	p := s.rollupProgress[tier]
	return k.Metric == p.Metric && k.Node < p.Node && k.Start == w.Floor(s.rolledUpUntil[tier])
}

// initTiers resets the per-tier state: nothing is rolled up and nothing has expired.
func (s *state) initTiers(tiers int) {
	s.rolledUpUntil = slices.Repeat([]int64{window.MinTime}, tiers)
	s.rollupProgress = make([]rows.SeriesKey, tiers)
	s.cutoffs = retentionCutoffs{slices.Clone(s.rolledUpUntil), slices.Clone(s.rolledUpUntil)}
}

func (s *state) append(b []byte) []byte {
	b = binary.AppendUvarint(b, s.index)
	b = binary.AppendUvarint(b, s.term)
	b = binary.AppendVarint(b, s.clockMs)
	b = binary.AppendUvarint(b, s.ingestedValueCount)
	b = binary.AppendUvarint(b, uint64(s.metricCount))
	b = binary.AppendUvarint(b, uint64(s.nodeCount))
	b = binary.AppendUvarint(b, uint64(len(s.rolledUpUntil)))
	for _, t := range s.rolledUpUntil {
		b = binary.AppendVarint(b, t)
	}
	if len(s.cutoffs.nodeRows) == 0 {
		return b
	}
	for i := range s.rolledUpUntil {
		b = binary.AppendUvarint(b, uint64(s.rollupProgress[i].Metric))
		b = binary.AppendUvarint(b, uint64(s.rollupProgress[i].Node))
		b = binary.AppendVarint(b, s.cutoffs.nodeRows[i])
		b = binary.AppendVarint(b, s.cutoffs.fleetRows[i])
	}
	b = binary.AppendVarint(b, s.expiryClockMs)
	b = binary.AppendVarint(b, s.expirySuspendedAtMs)
	sections := s.optionalSections()
	for len(sections) > 0 && isUnusedSection(sections[len(sections)-1]) {
		sections = sections[:len(sections)-1]
	}
	return append(b, slices.Concat(sections...)...)
}

// optionalSections encodes each optional line of the record.
func (s *state) optionalSections() [][]byte {
	number := func(n uint64) []byte { return binary.AppendUvarint(nil, n) }
	peaks := binary.AppendVarint(nil, s.peakClockMs)
	if s.peakClockMs != 0 {
		peaks = binary.AppendVarint(peaks, s.peakExpiryClockMs)
	}
	var quarantines []byte
	for i := range s.pendingRemovals {
		quarantines = s.pendingRemovals[i].appendQuarantineFields(quarantines)
	}
	var words []byte
	for i := range s.oldDeletes {
		words = s.oldDeletes[i].appendWords(words)
	}
	return [][]byte{
		peaks,
		appendList(nil, s.pendingRemovals, (*removal).append),
		appendList(quarantines, s.quarantineRules, (*Ruling).append),
		appendList(nil, s.coarseSpans, (*Coarse).append),
		appendList(nil, s.tokens, (*Token).AppendBinary),
		number(uint64(s.markCount)),
		binary.AppendVarint(number(s.livenessRowCount), s.livenessEnabledAt),
		binary.AppendUvarint(number(uint64(s.numTotalSets)), uint64(s.numTotals)),
		number(s.gapRowCount),
		appendList(nil, s.oldDeletes, (*Deletion).append),
		s.archive.append(nil),
		s.sweptRules.Append(s.retentionRules.Append(nil)),
		appendList(nil, s.unfinishedRemovals, (*unfinishedRemoval).append),
		number(uint64(s.pendingRowCount)),
		words,
		binary.AppendUvarint(number(s.deleteRowCount), uint64(s.deleteSerial)),
	}
}

func isUnusedSection(b []byte) bool { return len(bytes.TrimLeft(b, "\x00")) == 0 }

// appendList appends the length of a list as a uvarint, and then its elements.
func appendList[T any](b []byte, list []T, appendElement func(*T, []byte) []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for i := range list {
		b = appendElement(&list[i], b)
	}
	return b
}

// readList decodes the output of appendList.
func readList[T any](r *binread.Reader, field string, limit int, readElement func(*binread.Reader) T) (list []T) {
	for n := r.Number(field, uint64(limit)); n > 0 && r.Err == nil; n-- {
		list = append(list, readElement(r))
	}
	return list
}

func parseState(b []byte) (state, error) {
	r := binread.Reader{Rest: b}
	s := state{
		index: r.Uvarint("index"), term: r.Uvarint("term"), clockMs: r.Varint("clock"),
		ingestedValueCount: r.Number("total", MaxTotal),
		metricCount:        uint32(r.Number("metrics", math.MaxUint32)),
		nodeCount:          uint32(r.Number("nodes", math.MaxUint32)),
	}
	for range r.Number("tiers", rows.MaxTiers) {
		s.rolledUpUntil = append(s.rolledUpUntil, r.Varint("rolled up to"))
	}
	s.expiryClockMs = s.clockMs
	if r.Err != nil || len(r.Rest) == 0 {
		return s, r.Done()
	}
	if len(s.rolledUpUntil) == 0 {
		if string(r.Rest) == "\x00\x00" { // trailing bytes written by the first release
			r.Rest = nil
		}
		return s, r.Done()
	}
	for range s.rolledUpUntil {
		s.rollupProgress = append(s.rollupProgress, rows.SeriesKey{Metric: uint32(r.Number("progress", math.MaxUint32)), Node: uint32(r.Number("progress", math.MaxUint32))})
		s.cutoffs.nodeRows = append(s.cutoffs.nodeRows, r.Varint("retention cutoff"))
		s.cutoffs.fleetRows = append(s.cutoffs.fleetRows, r.Varint("retention cutoff"))
	}
	s.expiryClockMs, s.expirySuspendedAtMs = r.Varint("expiry clock"), r.Varint("start of expiry suspension")
	s.readOptionalSections(&r)
	return s, r.Done()
}

// readOptionalSections decodes as many optional lines as the record has.
func (s *state) readOptionalSections(r *binread.Reader) {
	var lastName string
	var last []byte // the input from the last section on
	has := func(name string) bool {
		if r.Err != nil || len(r.Rest) == 0 {
			return false
		}
		lastName, last = name, r.Rest
		return true
	}
	if has("peaks") {
		if s.peakClockMs = r.Varint("peak of the clock"); s.peakClockMs != 0 {
			s.peakExpiryClockMs = r.Varint("peak of the expiry clock")
		}
	}
	if has("deletes") {
		var previous removal
		read := func(r *binread.Reader) removal {
			previous = readRemoval(r, &previous, s.metricCount, s.nodeCount, len(s.rolledUpUntil))
			return previous
		}
		s.pendingRemovals = readList(r, "deletes", len(r.Rest), read)
	}
	if has("quarantines") {
		for i := range s.pendingRemovals {
			readQuarantineFields(r, &s.pendingRemovals[i], s.metricCount)
		}
		s.quarantineRules = readList(r, "quarantine rules", len(r.Rest), readQuarantineRule)
	}
	if has("coarse spans") {
		s.coarseSpans = readList(r, "coarse spans", maxCoarseSpans, readCoarse)
	}
	if has("tokens") {
		s.tokens = readList(r, "tokens", MaxTokens, readToken)
		for i := 1; i < len(s.tokens); i++ {
			if s.tokens[i-1].Name >= s.tokens[i].Name {
				r.Fail("tokens are not sorted by name")
			}
		}
	}
	if has("marks") {
		s.markCount = uint32(r.Number("marks", math.MaxUint32))
	}
	if has("liveness") {
		s.livenessRowCount, s.livenessEnabledAt = r.Uvarint("liveness rows"), r.Varint("start of liveness")
	}
	if has("total sets") {
		s.numTotalSets, s.numTotals = uint32(r.Number("total sets", math.MaxUint32)), uint32(r.Number("totals", rows.FirstTotal-1))
		if s.numTotalSets == 0 && s.numTotals > 0 {
			r.Fail("total sets: section is present but empty")
		}
	}
	if has("gaps") {
		s.gapRowCount = r.Uvarint("gap rows")
	}
	if has("old deletes") {
		s.oldDeletes = readList(r, "old deletes", len(r.Rest), readDeletion)
	}
	if has("archive") {
		s.archive = archiveState{
			version: r.Uvarint("archive version"), metricCount: uint32(r.Number("archived metrics", uint64(s.metricCount))),
			valuesEnd: r.Varint("end of the archive"), isConverting: r.Number("converting", 1) == 1,
		}
	}
	if has("retention rules") {
		s.retentionRules = retention.ReadRules(r)
		s.sweptRules = retention.ReadVersion(r, s.retentionRules)
	}
	if has("unfinished removals") {
		read := func(r *binread.Reader) unfinishedRemoval {
			return readUnfinishedRemoval(r, s.metricCount, len(s.rolledUpUntil))
		}
		s.unfinishedRemovals = readList(r, "unfinished removals", maxUnfinishedRemovals, read)
	}
	if has("pending list") {
		s.pendingRowCount = uint32(r.Number("pending rows", math.MaxUint32))
	}
	if len(s.oldDeletes) > 0 && has("words of old deletes") {
		for i := range s.oldDeletes {
			s.oldDeletes[i].readWords(r)
		}
	}
	if has("records of deletes") {
		s.deleteRowCount = r.Uvarint("rows of deletes")
		s.deleteSerial = int64(r.Number("serial of the last delete", math.MaxInt64))
	}
	if last != nil && isUnusedSection(last) {
		r.Fail("%s: section is present but empty", lastName)
	}
}

// raftConfiguration is the encoded Raft configuration, which this package does not interpret.
type raftConfiguration struct {
	index   uint64
	encoded []byte
}

func (c *raftConfiguration) append(b []byte) []byte {
	return append(binary.AppendUvarint(b, c.index), c.encoded...)
}

func parseConfiguration(b []byte) (raftConfiguration, error) {
	r := binread.Reader{Rest: b}
	c := raftConfiguration{index: r.Uvarint("configuration index")}
	c.encoded = r.Next("configuration", min(len(r.Rest), maxConfigurationBytes+1))
	if len(c.encoded) > maxConfigurationBytes {
		r.Fail("configuration is longer than %d bytes", maxConfigurationBytes)
	}
	return c, r.Done()
}

// append writes
//
//	uvarint length . id . uvarint precision
//	uvarint tiers . per tier: uvarint width, uvarint node and fleet retention (s)
//
// The format has a record of its own, see appendFormat.
func (c *Cluster) append(b []byte) []byte {
	b = binread.AppendBytes(b, c.ID)
	b = binary.AppendUvarint(b, uint64(c.Precision))
	b = binary.AppendUvarint(b, uint64(len(c.Tiers)))
	for _, t := range c.Tiers {
		b = binary.AppendUvarint(b, uint64(t.Width))
		b = binary.AppendUvarint(b, uint64(t.KeepNode))
		b = binary.AppendUvarint(b, uint64(t.KeepFleet))
	}
	return b
}

func parseCluster(b []byte) (Cluster, error) {
	r := binread.Reader{Rest: b}
	c := Cluster{ID: string(r.Bytes("cluster id", maxClusterIDBytes)), Precision: int(r.Number("precision", sketch.MaxPrecision))}
	for range r.Number("tiers", rows.MaxTiers) {
		c.Tiers = append(c.Tiers, window.Tier{
			Width:    window.Width(r.Number("width", math.MaxInt64)),
			KeepNode: int64(r.Number("node retention", math.MaxInt64)), KeepFleet: int64(r.Number("fleet retention", math.MaxInt64)),
		})
	}
	if err := r.Done(); err != nil {
		return Cluster{}, err
	}
	return c, c.check()
}

func (c *Cluster) check() error {
	if c.ID == "" || len(c.ID) > maxClusterIDBytes {
		return fmt.Errorf("invalid cluster id length of %d bytes", len(c.ID))
	}
	if c.Precision < sketch.MinPrecision || c.Precision > sketch.MaxPrecision {
		return fmt.Errorf("precision %d is outside the range %d to %d", c.Precision, sketch.MinPrecision, sketch.MaxPrecision)
	}
	if err := c.Format.check(); err != nil {
		return err
	}
	return c.Tiers.Check()
}

// sameIdentity reports whether c and o can describe the same cluster. Retention and format may
// differ.
func (c Cluster) sameIdentity(o Cluster) bool {
	return c.ID == o.ID && c.Precision == o.Precision && c.Tiers.SameWidths(o.Tiers)
}

func (c Cluster) equal(o Cluster) bool {
	return c.Format == o.Format && string(c.append(nil)) == string(o.append(nil))
}

// lateDataCutoff returns the time before which a tier receives only late values.
func (s *state) lateDataCutoff(tier int) int64 {
	if tier > 0 {
		return s.rolledUpUntil[tier]
	}
	return s.clockMs/1000 - int64(window.SealGrace.Seconds())
}

// retainedSpan returns the span for which some tier retains rows of a kind.
func (s *state) retainedSpan(kind rowKind) window.Span {
	return window.Span{From: s.oldestRetainedTime(kind), To: window.MaxTime}
}

// oldestRetainedTime returns the time before which all rows of a kind have expired.
func (s *state) oldestRetainedTime(kind rowKind) int64 {
	cutoffs := s.cutoffs.forRowKind(kind)
	if len(cutoffs) == 0 {
		return window.MinTime
	}
	return cutoffs[len(cutoffs)-1]
}

// hasMetricRecord reports whether the metric or total with this number has a catalogue record, in a
// file whose state is s.
func (s *state) hasMetricRecord(number uint32) bool {
	return number < s.metricCount || number >= rows.FirstTotal && number-rows.FirstTotal < s.numTotals
}

// metricNumbers yields the numbers of all metrics and then of all totals.
func (s *state) metricNumbers(yield func(uint32) bool) {
	for n := range s.metricCount {
		if !yield(n) {
			return
		}
	}
	for n := range s.numTotals {
		if !yield(rows.FirstTotal + n) {
			return
		}
	}
}

// hasGapExpired reports whether a gap's values have expired in all tiers whose buckets are shorter
// than the gap.
func (s *state) hasGapExpired(gap window.Span, tiers window.Tiers) bool {
	for i, t := range tiers {
		if int64(t.Width) < gap.Seconds() && gap.To > min(s.cutoffs.nodeRows[i], s.cutoffs.fleetRows[i]) {
			return false
		}
	}
	return true
}

func readState(tx *bbolt.Tx) (state, error) {
	s, err := readRecord(tx, rows.TableMeta, []byte(metaKeyState), metaKeyState, parseState)
	if s.cutoffs.nodeRows == nil { // the file predates retention cutoffs
		s.initTiers(len(s.rolledUpUntil))
	}
	return s, err
}

// readCluster returns the zero Cluster for a file that is not initialised.
func readCluster(tx *bbolt.Tx) (Cluster, error) {
	b, err := readChecksummedValue(tx, rows.TableMeta, []byte(metaKeyCluster))
	if err != nil || len(b) == 0 {
		return Cluster{}, err
	}
	c, err := parseCluster(b)
	if err != nil {
		return Cluster{}, newDamagedError(rows.TableMeta, metaKeyCluster, err)
	}
	format, err := readFormat(tx)
	c.Format = format.clusterFormat
	return c, err
}

func readConfiguration(tx *bbolt.Tx) (raftConfiguration, error) {
	b, err := readChecksummedValue(tx, rows.TableMeta, []byte(metaKeyConfiguration))
	if err != nil || len(b) == 0 {
		return raftConfiguration{}, err
	}
	c, err := parseConfiguration(b)
	if err != nil {
		return raftConfiguration{}, newDamagedError(rows.TableMeta, metaKeyConfiguration, err)
	}
	return c, nil
}

// FlushedState describes the state file without the head.
type FlushedState struct {
	// Index and Term identify the last log entry that the file contains.
	Index, Term uint64
	// ClockMs is the log clock at Index.
	ClockMs int64
	// Configuration is the last Raft configuration passed to SetConfiguration, and
	// ConfigurationIndex is its log index. Configuration is nil if none was set.
	Configuration      []byte
	ConfigurationIndex uint64
	// Cluster is the zero Cluster in a file that is not initialised.
	Cluster Cluster
}

// readFlushedState reads the FlushedState from the meta table.
func readFlushedState(tx *bbolt.Tx) (FlushedState, error) {
	s, err := readState(tx)
	if err != nil {
		return FlushedState{}, err
	}
	c, err := readConfiguration(tx)
	if err != nil {
		return FlushedState{}, err
	}
	f := FlushedState{Index: s.index, Term: s.term, ClockMs: s.clockMs, ConfigurationIndex: c.index}
	if c.index > 0 {
		f.Configuration = append([]byte{}, c.encoded...)
	}
	f.Cluster, err = readCluster(tx)
	return f, err
}
