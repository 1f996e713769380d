package retention

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// MaxRules bounds the rules that are in force.
	MaxRules = 100
	// MaxChanges bounds the history of the rules. Every flush writes it, and every query decodes it.
	MaxChanges = 2000
)

// Rules is the history of a cluster's rules, up to a time of the expiry clock. The zero value has no
// rules. A Rules is immutable, and safe for concurrent use.
//
// The cutoff of a name must never move back, because each member drops the expired rows in its own time.
// Removing a rule would move it back, and so would adding a longer one. Cutoff therefore replays the history.
type Rules struct {
	changes []change
	width   window.Width // of the widest tier
	// clock is the expiry clock, and peakClock its highest value since the first rule. Both are in seconds.
	clock, peakClock int64
}

// change sets or removes a rule. With an empty pattern, it records the clock before a rewind.
type change struct {
	Rule
	clock   int64
	matcher window.NodeMatcher // matches every name if the pattern is empty
}

// Exist reports whether a rule was ever set.
func (r Rules) Exist() bool { return len(r.changes) > 0 }

// Active returns the rules in force, sorted by pattern.
func (r Rules) Active() []Rule {
	byPattern := make(map[string]Rule)
	for _, c := range r.changes {
		byPattern[c.Pattern] = c.Rule
	}

	maps.DeleteFunc(byPattern, func(_ string, rule Rule) bool { return rule.MaxAgeSeconds == 0 })
	return slices.SortedFunc(maps.Values(byPattern), func(a, b Rule) int { return strings.Compare(a.Pattern, b.Pattern) })
}

// With returns the rules after one was set or removed at a time of the expiry clock. widest is the width
// of the widest tier. It returns a *window.InputError for an invalid rule, or beyond a limit.
func (r Rules) With(rule Rule, clock int64, widest window.Width) (Rules, error) {
	matcher, err := rule.compile()
	if err != nil {
		return r, err
	}
	if least := MinAgeSeconds(widest); rule.MaxAgeSeconds != 0 && rule.MaxAgeSeconds < least {
		return r, &window.InputError{
			Field: "max_age", Reason: window.ReasonRange, Limit: FormatAge(least),
			Message: fmt.Sprintf(`must be at least %s, because values expire in whole buckets of the widest tier: "dmt delete" removes newer ones`, FormatAge(least)),
		}
	}

	active := r.Active()
	isNew := !slices.ContainsFunc(active, func(o Rule) bool { return o.Pattern == rule.Pattern })
	switch {
	case slices.Contains(active, rule), isNew && rule.MaxAgeSeconds == 0:
		return r, nil
	case isNew && len(active) >= MaxRules:
		return r, tooManyError(MaxRules, "%d rules are in force, which is the limit: remove some, or combine several in one pattern")
	case rule.MaxAgeSeconds != 0 && len(r.changes) >= MaxChanges: // a rule can always be removed
		return r, tooManyError(MaxChanges, "the rules were changed %d times, which is the limit: they can only be removed now")
	}

	if !r.Exist() {
		r = Rules{width: widest, clock: clock, peakClock: clock}
	}
	r = r.At(clock)
	r.changes = append(slices.Clip(r.changes), change{rule, clock, matcher})
	return r, nil
}

// MayShorten returns false only if setting or removing a rule gives no name a shorter age, whatever names exist.
func (r Rules) MayShorten(rule Rule) bool {
	active := r.Active()
	at := slices.IndexFunc(active, func(o Rule) bool { return o.Pattern == rule.Pattern })

	switch {
	case at < 0:
		return rule.MaxAgeSeconds != 0 && rule.MaxAgeSeconds != Forever
	case rule.MaxAgeSeconds != 0:
		return rule.MaxAgeSeconds < active[at].MaxAgeSeconds
	}
	return slices.ContainsFunc(active, func(o Rule) bool { return o.MaxAgeSeconds < active[at].MaxAgeSeconds })
}

func tooManyError(limit int, format string) error {
	return &window.InputError{Field: "pattern", Reason: window.ReasonTooMany, Limit: fmt.Sprint(limit), Message: fmt.Sprintf(format, limit)}
}

// At returns the rules at another time of the expiry clock, which is earlier only after a rewind.
func (r Rules) At(clock int64) Rules {
	if !r.Exist() {
		return r
	}

	if clock < r.clock {
		r.changes = append(slices.Clip(r.changes), change{clock: r.clock})
	}
	r.clock = clock
	r.peakClock = max(r.peakClock, clock)
	return r
}

// Cutoff returns the time before which the values of a name have expired, or window.MinTime. It is the
// start of a bucket of the widest tier.
func (r Rules) Cutoff(name string) int64 {
	cutoff, _ := r.replay(name)
	return cutoff
}

// MaxAgeSeconds returns the longest age of the rules in force that match a name, or 0 if none does.
func (r Rules) MaxAgeSeconds(name string) int64 {
	_, age := r.replay(name)
	return age
}

func (r Rules) replay(name string) (cutoff, longestAge int64) {
	cutoff = window.MinTime
	ageByPattern := make(map[string]int64)

	for i := range r.changes {
		c := &r.changes[i]
		if !c.matcher.Match(name) {
			continue
		}
		cutoff = max(cutoff, r.cutoffAt(c.clock, longestAge))

		ageByPattern[c.Pattern] = c.MaxAgeSeconds
		longestAge = 0
		for _, age := range ageByPattern {
			longestAge = max(longestAge, age)
		}
	}
	return max(cutoff, r.cutoffAt(r.clock, longestAge)), longestAge
}

func (r Rules) cutoffAt(clock, ageSeconds int64) int64 {
	if ageSeconds == 0 || ageSeconds == Forever {
		return window.MinTime
	}
	return max(window.MinTime, r.width.Floor(clock-ageSeconds))
}

// LatestCutoff returns a time that no name's cutoff exceeds. It is much faster than Cutoff.
func (r Rules) LatestCutoff() int64 {
	if !r.Exist() {
		return window.MinTime
	}
	return r.cutoffAt(r.peakClock, MinAgeSeconds(r.width))
}

// CutoffsAfter returns the patterns, also of removed rules, that have expired values after a time, each with
// its cutoff. Only a clock that was ahead leads to any. A longer rule may have spared some of their names; a
// pattern is left out if that rule has evidently spared all of them.
func (r Rules) CutoffsAfter(now int64) map[string]int64 {
	if r.LatestCutoff() <= now {
		return nil
	}

	cutoffs := make(map[string]int64)
	inForce := make(map[string]change)
	expire := func(clock int64) {
		for pattern, c := range inForce {
			cutoff := r.cutoffAt(clock, c.MaxAgeSeconds)
			if cutoff > max(now, cutoffs[pattern]) && !isOverridden(c.Rule, inForce) {
				cutoffs[pattern] = cutoff
			}
		}
	}

	for _, c := range r.changes {
		expire(c.clock)
		if c.MaxAgeSeconds == 0 {
			delete(inForce, c.Pattern)
		} else {
			inForce[c.Pattern] = c
		}
	}
	expire(r.clock)
	return cutoffs
}

// isOverridden returns true only if a rule with a longer age matches all names of a rule.
func isOverridden(rule Rule, inForce map[string]change) bool {
	for _, other := range inForce {
		// Without ?, classes and escapes, only a * matches the wildcards in the text of the rule's pattern.
		isPlain := !strings.ContainsAny(other.Pattern, `?[\`) && !strings.ContainsAny(rule.Pattern, `[\`)
		if other.MaxAgeSeconds > rule.MaxAgeSeconds && isPlain && other.matcher.Match(rule.Pattern) {
			return true
		}
	}
	return false
}

// Version identifies a moment in the history of a Rules. The zero value precedes the first rule.
type Version struct {
	changeCount int
	clock       int64
}

// Version returns the present moment.
func (r Rules) Version() Version { return Version{len(r.changes), r.clock} }

// AsOf returns the rules of an earlier version.
func (r Rules) AsOf(v Version) Rules {
	r.changes = r.changes[:v.changeCount]
	r.clock = v.clock
	return r
}

// MayHaveAdvancedSince returns false only if every name has the same cutoff as in an earlier version.
func (r Rules) MayHaveAdvancedSince(v Version) bool {
	return len(r.changes) != v.changeCount || slices.ContainsFunc(r.changes, func(c change) bool {
		return r.cutoffAt(r.clock, c.MaxAgeSeconds) != r.cutoffAt(v.clock, c.MaxAgeSeconds)
	})
}

// Append appends the following, or only the first field if it is 0. Times and widths are in seconds.
//
//	uvarint changes . per change: see Rule.Append . zigzag clock
//	uvarint width . zigzag clock
func (r Rules) Append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(r.changes)))
	if !r.Exist() {
		return b
	}

	for _, c := range r.changes {
		b = binary.AppendVarint(c.Append(b), c.clock)
	}
	return binary.AppendVarint(binary.AppendUvarint(b, uint64(r.width)), r.clock)
}

// ReadRules decodes the output of Rules.Append.
func ReadRules(in *binread.Reader) Rules {
	r := Rules{peakClock: math.MinInt64}
	for n := in.Number("changes of retention rules", uint64(len(in.Rest))); n > 0 && in.Err == nil; n-- {
		c := readChange(in)
		r.changes = append(r.changes, c)
		r.peakClock = max(r.peakClock, c.clock)
	}
	if !r.Exist() {
		return Rules{}
	}

	r.width = window.Width(in.Number("width", Forever))
	r.clock = in.Varint("clock")
	r.peakClock = max(r.peakClock, r.clock)
	if in.Err == nil && r.width == 0 {
		in.Fail("retention rules have no width")
	}

	if in.Err != nil {
		return Rules{}
	}
	return r
}

func readChange(in *binread.Reader) change {
	c := change{Rule: ReadRule(in), clock: in.Varint("clock")}
	if in.Err != nil || c.Rule == (Rule{}) {
		return c
	}

	var err error
	if c.matcher, err = c.compile(); err != nil {
		in.Fail("retention rule: %w", err)
	}
	return c
}

// Append appends
//
//	uvarint changes . zigzag clock (s)
func (v Version) Append(b []byte) []byte {
	return binary.AppendVarint(binary.AppendUvarint(b, uint64(v.changeCount)), v.clock)
}

// ReadVersion decodes the output of Version.Append, which must be a version of r.
func ReadVersion(in *binread.Reader, r Rules) Version {
	changeCount := int(in.Number("version of retention rules", uint64(len(r.changes))))
	return Version{changeCount, in.Varint("clock")}
}
