package storage

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// FormatVersion is the first byte of a file's format record in all releases. A file with another
// version is rejected. The rest of the record identifies the table layout.
const FormatVersion = 3

// Keys of the meta table. All values are checksummed.
const (
	metaFormat        = "format"        // see appendFormat
	metaCluster       = "cluster"       // see Cluster.append; empty before init
	metaState         = "state"         // see state.append
	metaConfiguration = "configuration" // uvarint index, then the Raft configuration; empty until one is set
)

// Size limits for decoding, in bytes.
const (
	maxClusterID     = 256
	maxConfiguration = 1 << 20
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
//	per removal: see removal.appendMove . uvarint quarantine rules . per rule: see Ruling.append
//	uvarint coarse spans . per span: see Coarse.append
//	uvarint tokens . per token: see Token.AppendBinary
//	uvarint rows in the marks table
//	uvarint rows in the liveness table . zigzag start of liveness records (s)
//	uvarint groupings . uvarint totals
//
// Before init the record ends after the third line. The lines from the peaks on are optional:
// unused lines at the end are omitted, and an unused line before a used one is written as zero. The
// peaks are unused unless the clock is below them after a rewind. A release that does not know the
// trailing fields rejects the file.
type state struct {
	index, term    uint64
	clockMs        int64
	totalValues    uint64 // number of values ever ingested, at most MaxTotal
	metrics, nodes uint32
	// rolledUp is, per tier, the time up to which its buckets are in the file, or window.MinTime if
	// none are. The base tier's entry is unused. It follows the log clock as fast as flushes allow,
	// and query results do not depend on it.
	rolledUp []int64
	// rollupProgress records, per tier, a partly rolled-up bucket: the bucket starting at rolledUp
	// is in the file for all series before this key. The key's metric has no fleet row there yet.
	rollupProgress []rows.SeriesKey
	// cutoffs holds the retention cutoff of each tier; older rows are hidden. The slices are
	// replaced, never modified.
	cutoffs retentionCutoffs
	// expiryMs is the expiry clock, which drives retention. It equals the log clock, except that it
	// stops after a suspicious jump. suspendedAtMs is the log clock after that jump, or 0 if expiry
	// is running.
	expiryMs, suspendedAtMs int64
	// peakMs and peakExpiryMs are the highest values of clockMs and expiryMs before a clock rewind.
	// peakMs is 0 if there was no rewind, or both clocks have caught up.
	peakMs, peakExpiryMs int64
	// removals lists, in log order, the deletes and quarantines whose rows are not fully rewritten
	// yet. Readers wait for them, so results do not depend on their progress.
	removals []removal
	// quarantineRules lists the active and recently ended quarantine rules. The slice is replaced,
	// never modified.
	quarantineRules ruleList
	// coarse lists the spans that contain coarse values.
	coarse coarseList
	// tokens lists the access tokens. If it is empty, all requests are allowed.
	tokens tokenList
	// marks is the number of marks, including expired ones that still have a row.
	marks uint32
	// livenessRows is the number of rows in the liveness table. Only the flush maintains it.
	livenessRows uint64
	// livenessSince is the log clock, in seconds, at the upgrade to ClusterFormat2. It is
	// 0 before that, and in a cluster that was created with the format.
	livenessSince int64
	// groupings and totals count the groupings and totals that this member has created. They are
	// not replicated.
	groupings, totals uint32
}

// hasLiveness reports whether the encoded state includes the liveness fields.
func (s *state) hasLiveness() bool {
	return s.livenessRows > 0 || s.livenessSince != 0 || s.groupings > 0
}

// retentionCutoffs holds, per tier, the time before which node rows and fleet rows have expired.
type retentionCutoffs struct{ node, fleet []int64 }

func (h retentionCutoffs) forRows(fleet bool) []int64 {
	if fleet {
		return h.fleet
	}
	return h.node
}

// dropCutoffs returns, per tier, the time before which rows may be deleted from the file. Expired
// rows stay until they are rolled up into the next tier.
func (s *state) dropCutoffs(fleet bool) []int64 {
	dropped := make([]int64, len(s.cutoffs.forRows(fleet)))
	for tier := range dropped {
		dropped[tier] = s.dropCutoff(tier, fleet)
	}
	return dropped
}

// dropCutoff is dropCutoffs for one tier.
func (s *state) dropCutoff(tier int, fleet bool) int64 {
	cutoffs := s.cutoffs.forRows(fleet)
	if tier == len(cutoffs)-1 {
		return cutoffs[tier]
	}
	return min(cutoffs[tier], s.rolledUp[tier+1])
}

// inPartialRollup reports whether a node row belongs to a partly rolled-up bucket, which has no
// fleet row yet.
func (s *state) inPartialRollup(tier int, w window.Width, k rows.Key) bool {
	p := s.rollupProgress[tier]
	return k.Metric == p.Metric && k.Node < p.Node && k.Start == w.Floor(s.rolledUp[tier])
}

// initTiers resets the per-tier state: nothing is rolled up and nothing has expired.
func (s *state) initTiers(tiers int) {
	s.rolledUp = slices.Repeat([]int64{window.MinTime}, tiers)
	s.rollupProgress = make([]rows.SeriesKey, tiers)
	s.cutoffs = retentionCutoffs{slices.Clone(s.rolledUp), slices.Clone(s.rolledUp)}
}

func (s *state) append(b []byte) []byte {
	b = binary.AppendUvarint(b, s.index)
	b = binary.AppendUvarint(b, s.term)
	b = binary.AppendVarint(b, s.clockMs)
	b = binary.AppendUvarint(b, s.totalValues)
	b = binary.AppendUvarint(b, uint64(s.metrics))
	b = binary.AppendUvarint(b, uint64(s.nodes))
	b = binary.AppendUvarint(b, uint64(len(s.rolledUp)))
	for _, t := range s.rolledUp {
		b = binary.AppendVarint(b, t)
	}
	if len(s.cutoffs.node) == 0 {
		return b
	}
	for i := range s.rolledUp {
		b = binary.AppendUvarint(b, uint64(s.rollupProgress[i].Metric))
		b = binary.AppendUvarint(b, uint64(s.rollupProgress[i].Node))
		b = binary.AppendVarint(b, s.cutoffs.node[i])
		b = binary.AppendVarint(b, s.cutoffs.fleet[i])
	}
	b = binary.AppendVarint(b, s.expiryMs)
	b = binary.AppendVarint(b, s.suspendedAtMs)
	if s.peakMs != 0 {
		b = binary.AppendVarint(b, s.peakMs)
		b = binary.AppendVarint(b, s.peakExpiryMs)
	}
	rest := s.appendOptional(nil)
	if len(s.removals) == 0 && len(rest) == 0 {
		return b
	}
	if s.peakMs == 0 {
		b = append(b, 0)
	}
	b = binary.AppendUvarint(b, uint64(len(s.removals)))
	for i := range s.removals {
		b = s.removals[i].append(b)
	}
	return append(b, rest...)
}

// appendOptional appends the optional fields that follow the removals.
func (s *state) appendOptional(b []byte) []byte {
	marks := s.marks > 0 || s.hasLiveness()
	if len(s.coarse) == 0 && len(s.tokens) == 0 && !marks && len(s.quarantineRules) == 0 && !slices.ContainsFunc(s.removals, func(r removal) bool { return r.movesRows }) {
		return b
	}
	for i := range s.removals {
		b = s.removals[i].appendMove(b)
	}
	b = binary.AppendUvarint(b, uint64(len(s.quarantineRules)))
	for i := range s.quarantineRules {
		b = s.quarantineRules[i].append(b)
	}
	if len(s.coarse) > 0 || len(s.tokens) > 0 || marks {
		b = s.coarse.append(b)
	}
	if len(s.tokens) > 0 || marks {
		b = s.tokens.append(b)
	}
	if marks {
		b = binary.AppendUvarint(b, uint64(s.marks))
	}
	if s.hasLiveness() {
		b = binary.AppendVarint(binary.AppendUvarint(b, s.livenessRows), s.livenessSince)
	}
	if s.groupings > 0 {
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(s.groupings)), uint64(s.totals))
	}
	return b
}

func parseState(b []byte) (state, error) {
	r := binread.Reader{Rest: b}
	s := state{
		index: r.Uvarint("index"), term: r.Uvarint("term"), clockMs: r.Varint("clock"),
		totalValues: r.Number("total", MaxTotal),
		metrics:     uint32(r.Number("metrics", math.MaxUint32)),
		nodes:       uint32(r.Number("nodes", math.MaxUint32)),
	}
	for range r.Number("tiers", rows.MaxTiers) {
		s.rolledUp = append(s.rolledUp, r.Varint("rolled up to"))
	}
	if s.expiryMs = s.clockMs; r.Err != nil || len(r.Rest) == 0 {
		return s, r.Done()
	}
	if len(s.rolledUp) == 0 {
		if string(r.Rest) == "\x00\x00" { // trailing bytes written by the first release
			r.Rest = nil
		}
		return s, r.Done()
	}
	for range s.rolledUp {
		s.rollupProgress = append(s.rollupProgress, rows.SeriesKey{Metric: uint32(r.Number("progress", math.MaxUint32)), Node: uint32(r.Number("progress", math.MaxUint32))})
		s.cutoffs.node = append(s.cutoffs.node, r.Varint("retention cutoff"))
		s.cutoffs.fleet = append(s.cutoffs.fleet, r.Varint("retention cutoff"))
	}
	s.expiryMs, s.suspendedAtMs = r.Varint("expiry clock"), r.Varint("held at")
	if r.Err != nil || len(r.Rest) == 0 {
		return s, r.Done()
	}
	if s.peakMs = r.Varint("peak of the clock"); s.peakMs != 0 {
		s.peakExpiryMs = r.Varint("peak of the expiry clock")
	}
	if r.Err != nil || len(r.Rest) == 0 && s.peakMs != 0 {
		return s, r.Done()
	}
	n := r.Number("deletes", uint64(len(r.Rest)))
	if n == 0 && len(r.Rest) == 0 {
		r.Fail("deletes: section is present but empty")
	}
	for range n {
		s.removals = append(s.removals, readRemoval(&r, s.metrics, s.nodes, len(s.rolledUp)))
		if r.Err != nil {
			break
		}
	}
	if r.Err == nil && len(r.Rest) > 0 {
		readOptional(&r, &s)
	}
	return s, r.Done()
}

// readOptional reads the optional fields that follow the removals.
func readOptional(r *binread.Reader, s *state) {
	some := false
	for i := range s.removals {
		readMove(r, &s.removals[i], s.metrics)
		some = some || s.removals[i].movesRows
	}
	n := r.Number("rulings", uint64(len(r.Rest)))
	for range n {
		s.quarantineRules = append(s.quarantineRules, readRule(r))
		if r.Err != nil {
			return
		}
	}
	if r.Err == nil && len(r.Rest) > 0 {
		s.coarse = readCoarse(r)
		if r.Err == nil && len(s.coarse) == 0 && len(r.Rest) == 0 {
			r.Fail("coarse spans: section is present but empty")
		}
	}
	if r.Err == nil && len(r.Rest) > 0 {
		s.tokens = readTokens(r)
		if r.Err == nil && len(s.tokens) == 0 && len(r.Rest) == 0 {
			r.Fail("tokens: section is present but empty")
		}
	}
	if r.Err == nil && len(r.Rest) > 0 {
		if s.marks = uint32(r.Number("marks", math.MaxUint32)); s.marks == 0 && len(r.Rest) == 0 {
			r.Fail("marks: section is present but empty")
		}
	}
	if r.Err == nil && len(r.Rest) > 0 {
		if s.livenessRows, s.livenessSince = r.Uvarint("liveness rows"), r.Varint("start of liveness"); !s.hasLiveness() && len(r.Rest) == 0 {
			r.Fail("liveness: section is present but empty")
		}
	}
	if r.Err == nil && len(r.Rest) > 0 {
		if s.groupings, s.totals = uint32(r.Number("groupings", math.MaxUint32)), uint32(r.Number("totals", rows.FirstTotal-1)); s.groupings == 0 {
			r.Fail("groupings: section is present but empty")
		}
	}
	if r.Err == nil && n == 0 && !some && len(s.coarse) == 0 && len(s.tokens) == 0 && s.marks == 0 && !s.hasLiveness() {
		r.Fail("quarantines: section is present but empty")
	}
}

// raftConfiguration is the encoded Raft configuration, which this package does not interpret.
type raftConfiguration struct {
	index uint64
	bytes []byte
}

func (c *raftConfiguration) append(b []byte) []byte {
	return append(binary.AppendUvarint(b, c.index), c.bytes...)
}

func parseConfiguration(b []byte) (raftConfiguration, error) {
	r := binread.Reader{Rest: b}
	c := raftConfiguration{index: r.Uvarint("configuration index")}
	c.bytes = r.Next("configuration", min(len(r.Rest), maxConfiguration+1))
	if len(c.bytes) > maxConfiguration {
		r.Fail("configuration is longer than %d bytes", maxConfiguration)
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
	b = rows.AppendBytes(b, c.ID)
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
	c := Cluster{ID: string(r.Bytes("cluster id", maxClusterID)), Precision: int(r.Number("precision", sketch.MaxPrecision))}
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
	if c.ID == "" || len(c.ID) > maxClusterID {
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
