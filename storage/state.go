package storage

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// FormatVersion is the first byte of the format record of a file, in all releases. A file of
// another version is refused, never guessed at. The rest of the record tells the layouts of
// the releases apart.
const FormatVersion = 3

// Keys of table meta. All values are sealed.
const (
	metaFormat        = "format"        // see appendFormat
	metaCluster       = "cluster"       // see Cluster.append; empty before init
	metaState         = "state"         // see state.append
	metaConfiguration = "configuration" // uvarint index, then the bytes; empty before the first
)

// Limits of what is decoded.
const (
	maxClusterID     = 256
	maxConfiguration = 1 << 20
)

// state is what the state machine counts, as of one index.
//
//	uvarint index . uvarint term . zigzag clock (ms) . uvarint total
//	uvarint metrics . uvarint nodes              in the catalogue
//	uvarint tiers . per tier: zigzag rolled up to (s)
//	per tier: uvarint metric . uvarint node, the progress . zigzag kept from, nodes (s) . same, fleet
//	zigzag expiry clock (ms) . zigzag held at (ms)
//	zigzag peak of the clock (ms) . zigzag peak of the expiry clock (ms)
//	uvarint removals . per removal: see removal.append
//	per removal: see removal.appendMove . uvarint rulings . per ruling: see Ruling.append
//	uvarint coarse spans . per span: see Coarse.append
//	uvarint tokens . per token: see Token.AppendBinary
//	uvarint rows of the table of marks
//	uvarint rows of the table of liveness . zigzag start of its records (s)
//	uvarint groupings . uvarint totals
//
// What comes behind the line of tiers is missing before init, the peaks while the
// clock is at or beyond them, the removals where there are none, the line behind
// them where no removal moves anything and there are no rulings, the coarse spans
// where there are none, the tokens and the marks likewise, and the last two lines where their numbers are 0. What
// comes behind something that is missing comes behind a 0 in its place. A program that does
// not know what comes last refuses the file.
type state struct {
	index, term    uint64
	clockMs        int64
	totalValues    uint64 // of all values ever counted, at most MaxTotal
	metrics, nodes uint32
	// rolledUp says per tier up to when its buckets are in the file. The base tier's
	// is not looked at. Nothing is rolled up: window.MinTime. It follows the log clock
	// as fast as flushes can roll up, and no answer depends on it.
	rolledUp []int64
	// rollupProgress says per tier that the bucket which begins at rolledUp is in the file
	// too, for series below that one. The metric of it has no fleet row there yet.
	rollupProgress []rows.SeriesKey
	// cutoffs is from when on the rows of each tier are seen. The slices are
	// replaced, never written to.
	cutoffs retentionCutoffs
	// expiryMs is the log clock that expiry goes by: it stands still while the
	// log clock is held, since the jump to heldMs. 0: not held.
	expiryMs, suspendedAtMs int64
	// peakMs and peakExpiryMs are the greatest that clockMs and expiryMs were before
	// the clock was put back. peakMs 0: it has reached them again, or never was.
	peakMs, peakExpiryMs int64
	// removals are the deletes that are not carried out in all rows yet, in the
	// order of the log. No answer depends on them: readers wait.
	removals []removal
	// quarantineRules say what is quarantined, and what was. They are replaced, never written
	// to.
	quarantineRules ruleList
	// coarse says of which values the time is not known as well as it is for others.
	coarse coarseList
	// tokens say who may do what. Without any, everybody may do everything.
	tokens tokenList
	// marks is how many there are, forgotten ones that have a row still included.
	marks uint32
	// livenessRows is how many rows the table of liveness has. Only the flush maintains it.
	livenessRows uint64
	// livenessSince is the log clock, in seconds, at the upgrade to ClusterFormat2. It is
	// 0 before that, and in a cluster that was created with the format.
	livenessSince int64
	// groupings and totals are how many the member has made. They are not replicated.
	groupings, totals uint32
}

// hasLiveness reports whether the record has the line of liveness.
func (s *state) hasLiveness() bool {
	return s.livenessRows > 0 || s.livenessSince != 0 || s.groupings > 0
}

// retentionCutoffs are times per tier, for the sketches of single nodes and for those of
// all together.
type retentionCutoffs struct{ node, fleet []int64 }

func (h retentionCutoffs) forRows(fleet bool) []int64 {
	if fleet {
		return h.fleet
	}
	return h.node
}

// dropCutoffs returns from when on the file has the rows of each tier: what the next
// tier has not taken up yet is there, though it may be hidden already.
func (s *state) dropCutoffs(fleet bool) []int64 {
	dropped := make([]int64, len(s.cutoffs.forRows(fleet)))
	for tier := range dropped {
		dropped[tier] = s.dropCutoff(tier, fleet)
	}
	return dropped
}

// dropCutoff is dropped for one tier.
func (s *state) dropCutoff(tier int, fleet bool) int64 {
	kept := s.cutoffs.forRows(fleet)
	if tier == len(kept)-1 {
		return kept[tier]
	}
	return min(kept[tier], s.rolledUp[tier+1])
}

// inPartialRollup reports whether a node row is one of a bucket that is rolled up for some of
// the nodes, so that it has no fleet row yet.
func (s *state) inPartialRollup(tier int, w window.Width, k rows.Key) bool {
	p := s.rollupProgress[tier]
	return k.Metric == p.Metric && k.Node < p.Node && k.Start == w.Floor(s.rolledUp[tier])
}

// initTiers sets the tiers of a state to nothing rolled up and everything kept.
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

// appendOptional appends what a state has behind its removals.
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
		s.rolledUp = append(s.rolledUp, r.Varint("sealed"))
	}
	if s.expiryMs = s.clockMs; r.Err != nil || len(r.Rest) == 0 {
		return s, r.Done()
	}
	if len(s.rolledUp) == 0 {
		if string(r.Rest) == "\x00\x00" { // what the first release wrote there
			r.Rest = nil
		}
		return s, r.Done()
	}
	for range s.rolledUp {
		s.rollupProgress = append(s.rollupProgress, rows.SeriesKey{Metric: uint32(r.Number("progress", math.MaxUint32)), Node: uint32(r.Number("progress", math.MaxUint32))})
		s.cutoffs.node = append(s.cutoffs.node, r.Varint("kept from"))
		s.cutoffs.fleet = append(s.cutoffs.fleet, r.Varint("kept from"))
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
		r.Fail("deletes: none")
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

// rest reads what a state has behind its removals.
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
			r.Fail("coarse spans: none")
		}
	}
	if r.Err == nil && len(r.Rest) > 0 {
		s.tokens = readTokens(r)
		if r.Err == nil && len(s.tokens) == 0 && len(r.Rest) == 0 {
			r.Fail("tokens: none")
		}
	}
	if r.Err == nil && len(r.Rest) > 0 {
		if s.marks = uint32(r.Number("marks", math.MaxUint32)); s.marks == 0 && len(r.Rest) == 0 {
			r.Fail("marks: none")
		}
	}
	if r.Err == nil && len(r.Rest) > 0 {
		if s.livenessRows, s.livenessSince = r.Uvarint("liveness rows"), r.Varint("start of liveness"); !s.hasLiveness() && len(r.Rest) == 0 {
			r.Fail("liveness: none")
		}
	}
	if r.Err == nil && len(r.Rest) > 0 {
		if s.groupings, s.totals = uint32(r.Number("groupings", math.MaxUint32)), uint32(r.Number("totals", rows.FirstTotal-1)); s.groupings == 0 {
			r.Fail("groupings: none")
		}
	}
	if r.Err == nil && n == 0 && !some && len(s.coarse) == 0 && len(s.tokens) == 0 && s.marks == 0 && !s.hasLiveness() {
		r.Fail("quarantines: none")
	}
}

// raftConfiguration is that of the consensus above, opaque here.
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
		r.Fail("configuration of more than %d bytes", maxConfiguration)
	}
	return c, r.Done()
}
