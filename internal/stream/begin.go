package stream

import (
	"cmp"
	"errors"
	"slices"
	"time"
)

// The first point of a cumulative stream holds all values since its start. They are
// either new, or history: measured long ago, or already counted under another identity.
// History must never be counted, so the point is a baseline unless there is evidence
// that it is new. DESIGN.md lists the cases.

const (
	// sameExport is the time within which points belong to one export or scrape. A longer
	// one mistakes the next export for the same; SDKs stamp each instrument separately.
	sameExport = 500 * time.Millisecond

	// replicaLead is how long the first replica alone decides about the new series of a
	// target. It must exceed a scrape interval, so that the first scrape of another replica
	// is not taken for a later one. A longer time delays values if the first replica dies.
	replicaLead = 2 * time.Minute

	// scrapeSlack exceeds a scrape interval, and the time for which assembly holds a scrape.
	// Events of a sender that are further apart are not of the same or adjacent scrapes.
	scrapeSlack = 2 * time.Minute

	// MaxFirstValues bounds a first point that counts whole only because its series was
	// absent before. A filter that is lifted looks the same, and reveals history. A larger
	// bound lets more of that in; a smaller one drops the first interval of more series.
	MaxFirstValues = 1000

	// maxGroup bounds the streams that are compared with a new one. Beyond it, the first
	// point is a baseline.
	maxGroup = 4096
)

// Cause is the reason for a baseline.
type Cause uint8

const (
	// UnknownAge means that the values may have been measured at any time.
	UnknownAge Cause = iota
	// Forgotten means that the stream may have been known and forgotten.
	Forgotten
	// Ambiguous means that the series is new to a known sender, but may have existed under
	// other labels or behind a filter.
	Ambiguous
	// Causes is the number of causes.
	Causes
)

// String returns the cause in one word.
func (c Cause) String() string { return [...]string{"unknown_age", "forgotten", "ambiguous"}[c] }

var errForgotten = errors.New("the point is older than streams that the cluster has forgotten, and may have been counted already")

// begin applies the first point of a stream.
func (st *Stream) begin(p Point, r *Result) error {
	sender, err := st.session.sender(st.id.Sender.ID)
	if err != nil {
		return err
	}
	switch {
	case !p.Cumulative:
		return beginDelta(p, &sender.senderRecord, r)
	case p.At <= sender.horizon():
		// No checkpoint either: the rest of a replay would count from it.
		r.Verdict, r.Baseline = Baseline, Forgotten
		return nil
	case p.Replica != 0 && sender.exists && p.Replica != sender.replica && p.At > sender.since && p.At-sender.since < int64(replicaLead):
		r.Verdict = Unheard
		return nil
	}
	all, err := newCounts(p)
	if err != nil {
		return r.fail(err)
	}
	whole := all.empty()
	if !whole {
		if whole, r.Baseline, err = st.isNew(p, all, sender); err != nil {
			return err
		}
	}
	if p.Provisional {
		g := st.session.group(st.id)
		if err := g.load(st.session.store); err != nil || whole && !all.empty() || g.heardBefore(p.At) {
			r.Verdict = Unheard
			return err
		}
	}
	r.next.body = firstBody(p, all, whole)
	switch {
	case all.empty():
		r.Verdict = Repeated
	case whole:
		r.Adds, err = all.sketch()
	default:
		r.Verdict = Baseline
	}
	return r.fail(err)
}

// beginDelta counts the first point of a delta stream, unless it may be a replay.
func beginDelta(p Point, sender *senderRecord, r *Result) error {
	in, horizon := intervalOf(p), sender.horizon()
	var err error
	if r.Adds, r.next.body, r.Verdict, err = nextPiece(nil, p); err != nil || r.next.body == nil {
		return r.fail(err)
	}
	// A point that overlaps a forgotten stream of its sender may live on as a side stream.
	if p.At <= horizon || in.start < sender.forgotten {
		return r.fail(errForgotten)
	}
	if min(horizon, in.start) > 0 { // a replay may also arrive later
		r.next.body = encodePieces([]piece{{interval{0, min(horizon, in.start)}, true}, {in, false}})
	}
	return nil
}

// firstBody returns the state of a cumulative stream after its first point.
func firstBody(p Point, all counts, whole bool) []byte {
	since := p.At
	if whole {
		since = max(1, p.At-1)
	}
	if p.Replica != 0 {
		return scrape{at: p.At, since: since, start: p.Start, replica: p.Replica, counts: all}.encode()
	}
	if whole && p.Start != 0 {
		since = 0
	}
	return encodeRuns([]run{{start: p.Start, at: p.At, since: since, counts: all}})
}

// isNew reports whether none of the values of a first point is history, or else why not.
func (st *Stream) isNew(p Point, all counts, sender *cachedSender) (bool, Cause, error) {
	if p.unknownStart() {
		return false, UnknownAge, nil
	}
	young := p.Start != 0 && p.At-p.Start <= int64(MaxStartAge)
	appeared := cmp.Or(p.Appeared, p.At)
	later := sender.exists && appeared-sender.since > int64(sameExport)
	switch {
	case p.Start != 0 && p.Start <= sender.horizon():
		return false, Forgotten, nil
	case !later:
		return young, UnknownAge, nil
	case p.Start == 0 && sender.forgotten > sender.restarted:
		return false, Forgotten, nil
	case !young && all.total() > MaxFirstValues:
		return false, Ambiguous, nil
	}
	g := st.session.group(st.id)
	if err := g.load(st.session.store); err != nil {
		return false, 0, err
	}
	if !young && p.Start < sender.since && !g.heardBefore(appeared) && !g.restartedNear(appeared, sender.restarted) {
		return false, Ambiguous, nil // the whole metric is new here, as when a filter is lifted
	}
	return !g.mayContinue(p, all, sender.restarted, st.session.heard), Ambiguous, nil
}

type groupKey struct {
	sender uint64
	group  uint32
}

// group holds the streams of one sender, metric name and start time.
type group struct {
	groupKey
	loaded, tooLarge bool
	members          []groupMember // including those that this session has created
}

type groupMember struct {
	key   Key
	ended int64 // time of its end marker, or 0
	run
}

func (s *Session) group(id Identity) *group {
	key := groupKey{id.Sender.ID, id.Group}
	if s.groups[key] == nil {
		s.groups[key] = &group{groupKey: key}
	}
	return s.groups[key]
}

// load reads the members once.
func (g *group) load(store Store) error {
	if g.loaded {
		return nil
	}
	members, total := store.StreamGroup(g.sender, g.group, maxGroup)
	if g.loaded, g.tooLarge = true, total > maxGroup; g.tooLarge {
		return nil
	}
	keys := make([]Key, len(members))
	for i, m := range members {
		keys[i] = m.Key
	}
	values, err := store.Read(keys)
	if err != nil {
		return err
	}
	for i, value := range values {
		header, body := Split(value)
		if err := g.add(keys[i], header, body); err != nil {
			return err
		}
	}
	return nil
}

// add adds a member. An empty body is that of a stream that was forgotten meanwhile.
func (g *group) add(key Key, header Header, body []byte) error {
	if g.tooLarge = g.tooLarge || len(g.members) >= maxGroup; g.tooLarge || len(body) == 0 {
		return nil
	}
	ended := header.EndedMs * int64(time.Millisecond)
	if body[0] == scrapedVersion || body[0] == scrapedVersion2 {
		s, _, err := decodeScrape(body)
		g.members = append(g.members, groupMember{key, ended, run{start: s.start, at: s.at, since: s.since, counts: s.counts}})
		return err
	}
	runs, err := decodeRuns(body)
	if err == nil {
		g.members = append(g.members, groupMember{key, ended, runs[0]})
	}
	return err
}

// heardBefore reports whether a member has been counted since before the export at t.
func (g *group) heardBefore(t int64) bool {
	for _, m := range g.members {
		if t-m.since > int64(sameExport) {
			return true
		}
	}
	return false
}

// restartedNear reports whether a member has shown the sender's last restart in the scrape at
// t or one soon after. It was heard before t then, although its counts begin later.
func (g *group) restartedNear(t, restarted int64) bool {
	return restarted-t < int64(scrapeSlack) && slices.ContainsFunc(g.members, func(m groupMember) bool { return m.since == restarted-1 })
}

// mayContinue reports whether a first point may be a member under new labels: that member is
// not known to exist at the time of the point, nor to have gone for another reason, and the
// point contains all its values.
func (g *group) mayContinue(p Point, all counts, restarted int64, heard map[Key]int64) bool {
	// A relabelled series follows its predecessor at once. It does not if the members that
	// keep their labels have gone on for long without either.
	var wentOn int64
	for _, m := range g.members {
		if p.At-m.since > int64(scrapeSlack) {
			wentOn = max(wentOn, m.at, heard[m.key])
		}
	}
	for _, m := range g.members {
		seen := max(m.at, heard[m.key])
		switch {
		case p.At-seen <= int64(sameExport), m.counts.empty():
		case p.Replica != 0 && p.Start != 0 && m.start != 0 && p.Start > seen: // it began after the member's values
		case m.ended != 0 && (m.ended <= restarted || wentOn-m.ended > int64(scrapeSlack)):
		case wentOn-seen > int64(2*Refresh):
		case all.mayExtend(m.counts):
			return true
		}
	}
	return g.tooLarge
}

// mayExtend reports whether c may hold the very values of an earlier histogram. In wide
// buckets, the first values of two series often differ in nothing but their sums.
func (c counts) mayExtend(earlier counts) bool {
	if c.total() == earlier.total() {
		return c.equal(earlier)
	}
	return c.holds(earlier)
}
