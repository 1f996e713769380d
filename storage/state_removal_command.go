package storage

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// removalKind tells a delete, a quarantine and a release apart. Its values are stored.
type removalKind uint8

const (
	removalDelete removalKind = iota
	removalQuarantine
	removalRelease
)

// removalCommand is a delete, quarantine or release as of its log entry. Its effect on a metric depends only
// on these fields, however late the metric's turn comes.
type removalCommand struct {
	Deletion
	kind    removalKind
	index   uint64
	clockMs int64

	alignedSpan window.Span
	// cutoffs are those of the name, and tierCutoffs the same without the effect of retention rules.
	cutoffs, tierCutoffs retentionCutoffs
}

// newRemovalCommand returns the part of a command that its valid entry determines.
func newRemovalCommand(e *Entry) removalCommand {
	switch {
	case e.Kind == KindDelete:
		return removalCommand{Deletion: cloneDeletion(e.Deletion), kind: removalDelete, index: e.Index}
	case e.Quarantine.Release:
		return removalCommand{Deletion: cloneDeletion(&e.Quarantine.Deletion), kind: removalRelease, index: e.Index}
	}
	return removalCommand{Deletion: cloneDeletion(&e.Quarantine.Deletion), kind: removalQuarantine, index: e.Index}
}

func (c *removalCommand) name() string { return window.Metric(c.Metric).Name() }

func (c *removalCommand) deletesWholeMetric() bool { return c.kind == removalDelete && c.Whole() }

func (c *removalCommand) deletesLiveness() bool { return c.kind == removalDelete && c.Span.IsAll() }

// sourcePrefixes returns the prefixes of the metrics that lose values: rows.ShadowMark for shadows, and ""
// for the others.
func (c *removalCommand) sourcePrefixes() []string {
	switch c.kind {
	case removalQuarantine:
		return []string{""}
	case removalRelease:
		return []string{rows.ShadowMark}
	default:
		return []string{rows.ShadowMark, ""}
	}
}

// removalRun is a command in the form in which this member executes it.
type removalRun struct {
	removalCommand
	selector window.Selector
	nodes    window.NodeMatcher
	isWhole  bool
	counts   *removalCounts // nil if the run only selects
}

func newRemovalRun(c removalCommand, counts *removalCounts) *removalRun {
	nodes, _ := window.CompileNodes(c.Nodes) // Check has validated the patterns
	return &removalRun{c, parseSelector(window.Metric(c.Metric)), nodes, c.deletesWholeMetric(), counts}
}

// takesValuesOf reports whether the command selects a metric as one that loses values.
func (run *removalRun) takesValuesOf(m *metric) bool {
	prefix := ""
	if m.holdsQuarantinedValues {
		prefix = rows.ShadowMark
	}
	return slices.Contains(run.sourcePrefixes(), prefix) && run.selector.Match(m.nameWithLabels())
}

// maxUnfinishedRemovals limits the commands that proceed in steps at once. Every flush writes all of them.
const maxUnfinishedRemovals = 64

// unfinishedRemoval is a command that has not reached all its metrics yet. The encoding is:
//
//	see Deletion.append . u8 kind . uvarint index . zigzag clock (ms) . zigzag aligned from . zigzag aligned to (s)
//	per tier: zigzag node cutoff . zigzag fleet cutoff (s), for the name and then without retention rules
//	uvarint next metric . uvarint end metric . uvarint remaining . done early: see binread.AppendAscending
type unfinishedRemoval struct {
	removalCommand
	// Only the metrics from nextMetric to before endMetric may still be changed. The later ones are newer than
	// the command.
	nextMetric, endMetric uint32
	// doneEarly lists the metrics in that range that a write has made the command reach, in ascending order.
	// The slice is replaced, never modified.
	doneEarly []uint32
	remaining uint32 // as the last step has announced
}

// awaits reports whether the command has yet to reach the metric with a number, provided that it selects it.
func (u *unfinishedRemoval) awaits(number uint32) bool {
	_, isDone := slices.BinarySearch(u.doneEarly, number)
	return u.nextMetric <= number && number < u.endMetric && !isDone
}

func (u *unfinishedRemoval) append(b []byte) []byte {
	b = append(u.Deletion.append(b), byte(u.kind))
	b = binary.AppendUvarint(b, u.index)
	b = binary.AppendVarint(b, u.clockMs)
	b = binary.AppendVarint(b, u.alignedSpan.From)
	b = binary.AppendVarint(b, u.alignedSpan.To)

	for _, cutoffs := range []retentionCutoffs{u.cutoffs, u.tierCutoffs} {
		for tier := range cutoffs.nodeRows {
			b = binary.AppendVarint(b, cutoffs.nodeRows[tier])
			b = binary.AppendVarint(b, cutoffs.fleetRows[tier])
		}
	}

	b = binary.AppendUvarint(b, uint64(u.nextMetric))
	b = binary.AppendUvarint(b, uint64(u.endMetric))
	b = binary.AppendUvarint(b, uint64(u.remaining))
	return binread.AppendAscending(b, u.doneEarly)
}

// readUnfinishedRemoval decodes one command, and checks it against the state's numbers of metrics and tiers.
func readUnfinishedRemoval(r *binread.Reader, metrics uint32, tiers int) (u unfinishedRemoval) {
	u.Deletion = readDeletion(r)
	u.kind = removalKind(r.Number("kind of removal", uint64(removalRelease)))
	u.index = r.Uvarint("index")
	u.clockMs = r.Varint("clock")
	u.alignedSpan = window.Span{From: r.Varint("aligned from"), To: r.Varint("aligned to")}

	for _, cutoffs := range []*retentionCutoffs{&u.cutoffs, &u.tierCutoffs} {
		for range tiers {
			cutoffs.nodeRows = append(cutoffs.nodeRows, r.Varint("retention cutoff"))
			cutoffs.fleetRows = append(cutoffs.fleetRows, r.Varint("retention cutoff"))
		}
	}

	u.nextMetric = uint32(r.Number("next metric", uint64(metrics)))
	u.endMetric = uint32(r.Number("end metric", uint64(metrics)))
	u.remaining = uint32(r.Number("remaining metrics", math.MaxUint32))
	u.doneEarly = r.Ascending("metrics", len(r.Rest))

	if r.Err == nil {
		if err := u.Check(); err != nil {
			r.Fail("unfinished removal: %w", err)
		}
	}
	return u
}

// unfinishedRemovalList holds commands in log order, at most one for each metric name. It is replaced, never
// modified.
type unfinishedRemovalList []unfinishedRemoval

// ofName returns the position of the command for a metric name, or -1.
func (l unfinishedRemovalList) ofName(name string) int {
	return slices.IndexFunc(l, func(u unfinishedRemoval) bool { return u.name() == name })
}

// ofIndex returns the position of the command with a log index, or -1.
func (l unfinishedRemovalList) ofIndex(index uint64) int {
	return slices.IndexFunc(l, func(u unfinishedRemoval) bool { return u.index == index })
}

// blocks reports whether a new command for a name must wait.
func (l unfinishedRemovalList) blocks(name string) bool {
	return len(l) >= maxUnfinishedRemovals || l.ofName(name) >= 0
}
