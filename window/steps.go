package window

import (
	"sort"
	"time"
)

const (
	// zoneOffsetsStart is the Unix time of 1800-01-01, before every change of a real zone. A Zone lists no
	// earlier change, because a POSIX rule would give two for each year since the year 1.
	zoneOffsetsStart int64 = -5364662400

	// zoneOffsetsEnd is the Unix time of 2100-01-01, up to which a Zone lists its offsets. The last
	// offset stays in effect after that time.
	zoneOffsetsEnd int64 = 4102444800

	// maxZoneOffsets limits the offsets of a Zone. Real zones have at most about 370, and POSIX rules 601.
	maxZoneOffsets = 2000
)

// Zone is a time zone, reduced to its UTC offsets and their start times. The zero Zone is UTC. It
// is sent with a query, so that all members divide days alike even if their zone databases differ.
type Zone struct {
	// Name is for display only; day boundaries depend on Offsets.
	Name string
	// Offsets are sorted by From. The first one also applies to all earlier time.
	Offsets []Offset
}

// Offset is a zone's UTC offset, in seconds east of UTC, that takes effect at From.
type Offset struct {
	From    int64 // Unix time in seconds
	Seconds int32
}

// ZoneOf converts a location to a Zone. A nil location is UTC.
func ZoneOf(l *time.Location) Zone {
	if l == nil || l == time.UTC {
		return Zone{}
	}
	z := Zone{Name: l.String()}
	for t := time.Unix(zoneOffsetsStart, 0).In(l); ; {
		if _, seconds := t.Zone(); len(z.Offsets) == 0 || z.Offsets[len(z.Offsets)-1].Seconds != int32(seconds) {
			z.Offsets = append(z.Offsets, Offset{t.Unix(), int32(seconds)})
		}
		_, end := t.ZoneBounds()
		if end.IsZero() || end.Unix() >= zoneOffsetsEnd {
			break
		}
		if !end.After(t) { // Go's ZoneBounds gets stuck on 31 December of leap years after 2037, so skip that day
			end = t.Add(24 * time.Hour)
		}
		t = end
	}
	if len(z.Offsets) == 1 && z.Offsets[0].Seconds == 0 {
		return Zone{}
	}
	z.Offsets[0].From = MinTime
	return z
}

// IsUTC reports whether the zone is always equal to UTC.
func (z Zone) IsUTC() bool { return len(z.Offsets) == 0 }

// FormatTime formats Unix seconds as RFC 3339, with the zone's offset at that time: "2026-11-23T11:00:00+01:00".
func (z Zone) FormatTime(unix int64) string {
	offset := z.offsetSeconds(unix)
	if offset%60 != 0 || unix+offset < MinTime || unix+offset >= MaxTime { // RFC 3339 cannot express these
		return FormatTime(unix)
	}
	return time.Unix(unix, 0).In(time.FixedZone("", int(offset))).Format(time.RFC3339)
}

func (z Zone) check() error {
	if len(z.Offsets) > maxZoneOffsets {
		return limitExceededError("tz", ReasonTooMany, len(z.Offsets), maxZoneOffsets, "offsets")
	}
	for i, o := range z.Offsets {
		if o.From < MinTime || o.From >= MaxTime || i > 0 && o.From <= z.Offsets[i-1].From || o.Seconds <= -int32(Day) || o.Seconds >= int32(Day) {
			return inputErrorf("tz", ReasonRange, "the UTC offset of %d seconds that starts at Unix time %d is out of range or out of order", o.Seconds, o.From)
		}
	}
	return nil
}

// offsetIndex returns the index of the offset that is in effect at time t.
func (z Zone) offsetIndex(t int64) int {
	next := sort.Search(len(z.Offsets), func(i int) bool { return z.Offsets[i].From > t })
	return max(next-1, 0)
}

// offsetSeconds returns the zone's UTC offset at time t.
func (z Zone) offsetSeconds(t int64) int64 {
	if z.IsUTC() {
		return 0
	}
	return int64(z.Offsets[z.offsetIndex(t)].Seconds)
}

// offsetUntil returns the zone's UTC offset at time t, and the time of its next change.
func (z Zone) offsetUntil(t int64) (seconds, until int64) {
	if i := z.offsetIndex(t); i+1 < len(z.Offsets) {
		return int64(z.Offsets[i].Seconds), z.Offsets[i+1].From
	}
	return z.offsetSeconds(t), MaxTime
}

// wallToUnix converts a local clock reading to Unix time. The reading is given in Unix seconds, as
// if the zone were UTC. If daylight saving repeats the reading, the result is its first occurrence.
// If daylight saving skips it, the result is the moment of the change.
func (z Zone) wallToUnix(wall int64) int64 {
	for i := z.offsetIndex(wall - int64(Day)); ; i++ {
		o := z.Offsets[i]
		if i == len(z.Offsets)-1 || z.Offsets[i+1].From+int64(o.Seconds) > wall {
			if t := wall - int64(o.Seconds); i == 0 || t > o.From {
				return t
			}
			return o.From
		}
	}
}

// offsetsIn returns the offsets that are in effect during s or within a day of it.
func (z Zone) offsetsIn(s Span) []Offset {
	if z.IsUTC() || s.Empty() {
		return nil
	}
	return z.Offsets[z.offsetIndex(s.From-int64(Day)) : z.offsetIndex(s.To+int64(Day))+1]
}

// Steps divides time into the steps of a query.
type Steps struct {
	Zone           Zone // the zone whose days the steps follow; UTC for steps shorter than a day
	widthSeconds   int64
	calendar       CalendarStep // replaces widthSeconds
	splitsBucketAt func(int64) bool
}

// HasSteps reports whether the query has a Step or a CalendarStep.
func (q Query) HasSteps() bool { return q.Step != 0 || q.CalendarStep != 0 }

// Steps returns the division of time into the query's steps; see HasSteps. Steps of a day or more
// begin at midnight in the query's zone. Shorter steps begin at multiples of q.Step in UTC.
//
// The optional callback reports whether a step boundary at time t would split a stored bucket. Such
// a boundary moves to midnight UTC.
func (q Query) Steps(inside func(t int64) bool) Steps {
	s := Steps{widthSeconds: int64(q.Step / time.Second), calendar: q.CalendarStep, splitsBucketAt: inside}
	if s.calendar != 0 || s.widthSeconds >= int64(Day) {
		s.Zone = q.Zone
	}
	return s
}

// ordinalAt returns the ordinal of the step that contains a wall time.
func (s Steps) ordinalAt(wall int64) int64 {
	if s.calendar != 0 {
		return s.calendar.ordinalAt(wall)
	}
	return Width(s.widthSeconds).Floor(wall) / s.widthSeconds
}

// startOf returns the wall time at which the step with an ordinal begins.
func (s Steps) startOf(ordinal int64) int64 {
	if s.calendar != 0 {
		return s.calendar.startOf(ordinal)
	}
	return ordinal * s.widthSeconds
}

// stepBoundaryAtWallTime converts a step boundary from local time to Unix time. If that time would
// split a stored bucket, the boundary is interpreted as UTC instead.
func (s Steps) stepBoundaryAtWallTime(wall int64) int64 {
	if s.Zone.IsUTC() {
		return wall
	}
	if t := s.Zone.wallToUnix(wall); s.splitsBucketAt == nil || !s.splitsBucketAt(t) {
		return t
	}
	return wall
}

// Number returns the ordinal of the step that contains t. Consecutive steps have consecutive
// ordinals.
func (s Steps) Number(t int64) int64 {
	if s.Zone.IsUTC() {
		return s.ordinalAt(t)
	}
	// Start at the next UTC step boundary and search backwards. One step ahead is enough: steps in
	// a zone last at least a day, and UTC offsets are shorter.
	n := s.ordinalAt(t) + 1
	for s.stepBoundaryAtWallTime(s.startOf(n)) > t {
		n--
	}
	return n
}

// At returns the step that contains t.
func (s Steps) At(t int64) Span { return s.numbered(s.Number(t)) }

// Moved returns the time to which the step boundary at t moves because it would split a stored bucket.
// It returns t if the boundary stays, or if t is no boundary.
func (s Steps) Moved(t int64) int64 {
	unmoved := s
	unmoved.splitsBucketAt = nil

	n := unmoved.Number(t)
	if unmoved.numbered(n).From != t {
		return t
	}
	return s.numbered(n).From
}

// numbered returns the step with an ordinal.
func (s Steps) numbered(n int64) Span {
	return Span{From: s.stepBoundaryAtWallTime(s.startOf(n)), To: s.stepBoundaryAtWallTime(s.startOf(n + 1))}
}

// Windows calls fn with one sliding window per step of the given span, oldest first, until fn
// returns false. Each window has the given length and ends where its step ends. The last window
// ends where the span ends.
//
// A length of a day or more is measured in local days. A window may start before the span, but not
// before MinTime.
func (s Steps) Windows(covered Span, length time.Duration, fn func(Span) bool) {
	if covered.Empty() {
		return
	}
	seconds := int64(length / time.Second)
	for n := s.Number(covered.From) + 1; ; n++ {
		wall := s.startOf(n)
		to, shown := s.stepBoundaryAtWallTime(wall), wall
		if to > covered.To {
			to, shown = covered.To, covered.To+s.Zone.offsetSeconds(covered.To)
		}
		from := to - seconds
		if seconds >= int64(Day) {
			from = s.stepBoundaryAtWallTime(shown - seconds)
		}
		if !fn(Span{From: max(MinTime, from), To: to}) || to == covered.To {
			return
		}
	}
}

// UTCUntil returns the time from which the steps in span follow local days. Earlier steps follow
// UTC days, because local midnight would split a stored bucket. It returns 0 if all steps follow
// local days.
func (s Steps) UTCUntil(span Span) int64 {
	if s.Zone.IsUTC() || span.Empty() {
		return 0
	}
	end := span.To
	for n := s.Number(span.To-1) + 1; ; n-- {
		wall := s.startOf(n)
		at := s.stepBoundaryAtWallTime(wall)
		if at < span.From {
			return 0
		}
		if at <= span.To && at != s.Zone.wallToUnix(wall) {
			return end
		}
		end = min(at, span.To)
	}
}

// Fit reports whether all step boundaries in span are aligned to buckets of width w.
func (s Steps) Fit(w Width, span Span) bool {
	for i, o := range s.Zone.offsetsIn(span) {
		if int64(o.Seconds)%int64(w) != 0 || i > 0 && o.From%int64(w) != 0 {
			return false
		}
	}
	if s.calendar != 0 {
		return Day%w == 0
	}
	return s.widthSeconds%int64(w) == 0
}
