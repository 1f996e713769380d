package window

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// MaxFuture is how far ahead of the log clock a bucket may start. A larger value would tolerate
// more clock skew, but would also accept more timestamps in a wrong unit.
const MaxFuture = 10 * time.Minute

// Limits of tiers. The longest finite retention is a hundred years.
const (
	maxTiers            = 16
	maxRetentionSeconds = 36500 * int64(Day)
	maxTiersTextBytes   = 4096
)

// Tier is a bucket width with its retention.
type Tier struct {
	Width Width
	// KeepNode and KeepFleet are the retention, in seconds, of node rows and of fleet rows, which
	// merge all nodes. 0 means forever.
	KeepNode, KeepFleet int64
}

// Tiers lists the stored bucket widths, finest first. Each width is a multiple of the previous one,
// and has at least its retention.
type Tiers []Tier

// StandardTiers returns the default retention.
func StandardTiers() Tiers {
	const h, d, y = int64(Hour), int64(Day), 365 * int64(Day)
	return Tiers{
		{TenSeconds, 6 * h, 7 * d},
		{Minute, 2 * d, 30 * d},
		{TenMinutes, 14 * d, y},
		{Hour, 90 * d, 5 * y},
		{Day, 2 * y, 0},
	}
}

// ForeverTiers returns the standard widths with unlimited retention.
func ForeverTiers() Tiers {
	return Tiers{{Width: TenSeconds}, {Width: Minute}, {Width: TenMinutes}, {Width: Hour}, {Width: Day}}
}

// ParseTiers parses "standard", "forever", or one line per tier, finest first, in the format of
// String:
//
//	# width  node rows  fleet rows
//	10s      node=6h    fleet=7d
//	1m       node=2d    fleet=forever
//
// The result has passed Check. Errors are *InputErrors with the field "retention".
func ParseTiers(text string) (Tiers, error) {
	switch strings.TrimSpace(text) {
	case "standard":
		return StandardTiers(), nil
	case "forever":
		return ForeverTiers(), nil
	}
	if len(text) > maxTiersTextBytes {
		return nil, limitExceededError("retention", ReasonTooLong, len(text), maxTiersTextBytes, "bytes")
	}
	var tiers Tiers
	number := 0
	for line := range strings.Lines(text) {
		number++
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(line)
		if len(words) == 0 {
			continue
		}
		tier, err := parseTier(words)
		if err != nil {
			return nil, inputErrorf("retention", ReasonBadTiers, "line %d: %v", number, err)
		}
		tiers = append(tiers, tier)
	}
	if err := tiers.Check(); err != nil {
		return nil, err
	}
	return tiers, nil
}

// parseTier parses the fields of one line of a retention file.
func parseTier(words []string) (Tier, error) {
	width, err := parseSeconds(words[0])
	if err != nil {
		return Tier{}, err
	}
	t := Tier{Width: Width(width)}
	seen := make(map[string]bool, 2)
	for _, w := range words[1:] {
		key, text, _ := strings.Cut(w, "=")
		keep := &t.KeepNode
		switch key {
		case "node":
		case "fleet":
			keep = &t.KeepFleet
		default:
			return Tier{}, fmt.Errorf("%q is neither node=AGE nor fleet=AGE, the retention of node rows or of fleet rows", w)
		}
		if seen[key] {
			return Tier{}, fmt.Errorf("%s is given twice", key)
		}
		seen[key] = true
		if *keep, err = parseRetention(text); err != nil {
			return Tier{}, fmt.Errorf("%s: %w", key, err)
		}
	}
	if !seen["node"] || !seen["fleet"] {
		return Tier{}, fmt.Errorf("both retentions are needed: node=AGE for node rows, and fleet=AGE for fleet rows")
	}
	return t, nil
}

func parseRetention(s string) (int64, error) {
	if s == "forever" {
		return 0, nil
	}
	return parseSeconds(s)
}

// parseSeconds parses a positive duration of whole seconds.
func parseSeconds(s string) (int64, error) {
	d, err := ParseDuration(s)
	switch {
	case err != nil:
		return 0, err
	case d <= 0 || d%time.Second != 0:
		return 0, fmt.Errorf("%q is not a positive number of whole seconds", s)
	}
	return int64(d / time.Second), nil
}

// String formats the tiers for ParseTiers, one per line.
func (t Tiers) String() string {
	var b strings.Builder
	for _, tier := range t {
		fmt.Fprintf(&b, "%s node=%s fleet=%s\n", tier.Width, FormatKeep(tier.KeepNode), FormatKeep(tier.KeepFleet))
	}
	return b.String()
}

// FormatKeep formats a retention in seconds for ParseTiers: "6h", "730d" or "forever".
func FormatKeep(seconds int64) string {
	if seconds == 0 {
		return "forever"
	}
	return FormatDuration(time.Duration(seconds) * time.Second)
}

// Check rejects tiers whose widths do not nest, or whose retention decreases with the width. Errors
// are *InputErrors with the field "retention".
func (t Tiers) Check() error {
	switch {
	case len(t) == 0:
		return inputErrorf("retention", ReasonEmpty, "at least one tier is needed")
	case len(t) > maxTiers:
		return limitExceededError("retention", ReasonTooMany, len(t), maxTiers, "tiers")
	}
	for i, tier := range t {
		if err := tier.check(); err != nil {
			return err
		}
		if i == 0 {
			continue
		}
		finer := t[i-1]
		switch {
		case tier.Width <= finer.Width || tier.Width%finer.Width != 0:
			return tierErrorf(tier, "the width is not a multiple of the previous width %s", finer.Width)
		case isShorterRetention(tier.KeepNode, finer.KeepNode):
			return tierErrorf(tier, "node rows must not expire sooner in a wider tier: node=%s is shorter than in the finer tier %s", FormatKeep(tier.KeepNode), finer.Width)
		case isShorterRetention(tier.KeepFleet, finer.KeepFleet):
			return tierErrorf(tier, "fleet rows must not expire sooner in a wider tier: fleet=%s is shorter than in the finer tier %s", FormatKeep(tier.KeepFleet), finer.Width)
		}
	}
	return nil
}

func (t Tier) check() error {
	switch {
	case t.Width <= 0 || int64(t.Width) > maxRetentionSeconds:
		return inputErrorf("retention", ReasonBadTiers, "a width of %d s is out of range", int64(t.Width))
	case t.KeepNode < 0 || t.KeepNode > maxRetentionSeconds || t.KeepFleet < 0 || t.KeepFleet > maxRetentionSeconds:
		return tierErrorf(t, "the retention must be between 0 and %s", FormatKeep(maxRetentionSeconds))
	case isShorterRetention(t.KeepNode, int64(t.Width)):
		return tierErrorf(t, "the retention node=%s is shorter than one bucket", FormatKeep(t.KeepNode))
	case isShorterRetention(t.KeepFleet, t.KeepNode):
		return tierErrorf(t, "fleet rows must not expire before node rows: fleet=%s is shorter than node=%s", FormatKeep(t.KeepFleet), FormatKeep(t.KeepNode))
	}
	return nil
}

func tierErrorf(t Tier, format string, args ...any) *InputError {
	return inputErrorf("retention", ReasonBadTiers, "tier %s: %s", t.Width, fmt.Sprintf(format, args...))
}

// isShorterRetention reports whether retention a is shorter than b, where 0 means forever.
func isShorterRetention(a, b int64) bool { return a != 0 && (b == 0 || a < b) }

// Base returns the width of the finest tier, in which values normally arrive.
func (t Tiers) Base() Width { return t[0].Width }

// Horizon returns the tier's retention cutoff for node rows at now. A bucket expires as a whole,
// once it ends at or before now - KeepNode. The cutoff is MinTime if nothing expires.
func (t Tier) Horizon(now int64) int64 { return retentionCutoff(t.Width, t.KeepNode, now) }

// FleetHorizon returns the tier's retention cutoff for fleet rows at now, or MinTime if they never
// expire.
func (t Tier) FleetHorizon(now int64) int64 { return retentionCutoff(t.Width, t.KeepFleet, now) }

func retentionCutoff(w Width, keep, now int64) int64 {
	if keep == 0 {
		return MinTime
	}
	return max(MinTime, w.Floor(now-keep))
}

// SealGrace is the delay between the end of a bucket and its rollup. Values that arrive after the
// rollup must be merged into several tiers, and a longer delay makes that rarer.
const SealGrace = 30 * time.Second

// Sealed returns, for each tier, the time up to which its buckets are due for rollup. A bucket is
// due SealGrace after its end. The base tier needs no rollup, but its element is computed in the
// same way.
func (t Tiers) Sealed(now int64) []int64 {
	sealed := make([]int64, len(t))
	for i := range t {
		sealed[i] = max(MinTime, t[i].Width.Floor(now-int64(SealGrace/time.Second)))
	}
	return sealed
}

// Horizons returns the retention cutoffs of all tiers at the given time, for node rows and for
// fleet rows. A bucket never expires before it is due for rollup into the next tier. Each cutoff is
// aligned to the next tier's buckets, so that these can cover all earlier time.
func (t Tiers) Horizons(now int64) (node, fleet []int64) {
	sealed := t.Sealed(now)
	node, fleet = make([]int64, len(t)), make([]int64, len(t))
	for i := range t {
		node[i], fleet[i] = t[i].Horizon(now), t[i].FleetHorizon(now)
		if i > 0 { // never expire data that the finer tier still keeps while it waits for a rollup
			node[i], fleet[i] = min(node[i], node[i-1]), min(fleet[i], fleet[i-1])
		}
		if i+1 < len(t) {
			next := t[i+1].Width
			node[i] = max(MinTime, next.Floor(min(node[i], sealed[i+1])))
			fleet[i] = max(MinTime, next.Floor(min(fleet[i], sealed[i+1])))
		}
	}
	return node, fleet
}

// SameWidths reports whether two sets of tiers have the same widths.
func (t Tiers) SameWidths(o Tiers) bool {
	return slices.EqualFunc(t, o, func(a, b Tier) bool { return a.Width == b.Width })
}

// Landing returns the finest tier that can still store a node row for the timestamp start. The
// argument now is the current time. Landing returns false if the timestamp has expired in all
// tiers.
func (t Tiers) Landing(start, now int64) (Tier, bool) {
	for _, tier := range t {
		if start >= tier.Horizon(now) {
			return tier, true
		}
	}
	return Tier{}, false
}

// MaxPast returns the earliest time for which any tier retains node rows at now. It is MinTime if a
// tier keeps node rows forever.
func (t Tiers) MaxPast(now int64) int64 {
	oldest := MaxTime
	for _, tier := range t {
		oldest = min(oldest, tier.Horizon(now))
	}
	return oldest
}
