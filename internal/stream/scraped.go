package stream

import (
	"cmp"
	"encoding/binary"
	"time"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// replicaSilence is how long the replica that is heard says nothing until another one is
// heard, and how long a count that is smaller after such a switch is taken for a late one.
// With less, replicas take turns between two scrapes and each other's place for nothing. With
// more, the values since the last point of a replica that died are counted later.
const replicaSilence = 30 * time.Second

// scrape is the memory of a stream that is scraped.
type scrape struct {
	at      int64  // of the last point of the replica that is heard
	since   int64  // time from which on values of the process are counted
	replica uint64 // which that is
	doubt   int64  // time of the first point since a switch whose counts are smaller; 0 if the last ones were not
	start   int64  // of the counts, or 0 if unknown
	ahead   int64  // time of the first classic point that no native one has followed, or 0
	counts  counts // last counted
}

// nextScraped counts what a point adds to the last one, whichever replica that came from, as
// all of them read the same counters.
//
// Which replica is heard is part of the memory of each stream, and not one fact for all: so
// it changes together with the values, replicas that reach different processes each count
// for those that they reach, and pairs of replicas of the same names do not meet.
//
// Fewer values than before mean that the process started again, if the same replica counted
// both. From another one they may be older than its clock says. So they are late, until the
// counts have stayed smaller for replicaSilence. A new start shows a restart whatever the counts.
func nextScraped(remembered []byte, p Point, tmp *scratch) (adds *sketch.Sketch, body []byte, what Verdict, restarted bool, err error) {
	last, known, err := tmp.decodeScrape(remembered)
	if err != nil {
		return nil, nil, 0, false, err
	}
	all, err := newCounts(p)
	switch {
	case err != nil:
		return nil, nil, 0, false, err
	case !known:
		return nil, firstBody(p, all, false), Baseline, false, nil
	case p.At < last.at:
		return nil, remembered, Late, false, nil
	}
	next := last
	added, what, changed := next.follow(p, all)
	if !changed {
		return nil, remembered, what, false, nil
	}
	if what == Counted {
		adds, err = added.sketch()
	}
	return adds, next.encode(), what, next.since != last.since && what != Baseline, err
}

// follow applies a point that is not older than s. It returns the values that the point adds if
// the verdict is Counted, and false if it has left s as it was.
func (s *scrape) follow(p Point, all counts) (added counts, what Verdict, changed bool) {
	if p.Provisional && (p.At != s.at || all.total() != s.counts.total()) {
		return counts{}, Unheard, false
	}
	if p.Classic {
		if waiting, wait := s.awaitNative(p, all); wait {
			*s = waiting
			return counts{}, Unheard, true
		}
	}
	next := scrape{at: p.At, since: s.since, start: p.Start, replica: p.Replica, counts: all}
	added, grew := all.minus(s.counts)
	newStart := s.restartedBy(p)
	grew = grew && !newStart
	same, better := grew && added.empty(), false
	if same {
		next.counts, better = s.refine(p, all)
	}
	switch since := p.At - s.at; {
	case same && !better && s.doubt == 0 && s.ahead == 0 && since < int64(Refresh):
		return added, Repeated, false // whoever says so
	case p.Replica != s.replica && since < int64(replicaSilence):
		return added, Unheard, false
	case same:
		what = Repeated
	case grew:
		what = Counted
	case !newStart && s.hidesValues(p):
		next.since, what = p.At, Baseline
	case !newStart && since == 0:
		return added, Late, false
	case !newStart && s.mayLag(p):
		next.doubt, next.start, next.counts, what = cmp.Or(s.doubt, p.At), s.start, s.counts, Late
		if p.Classic {
			next.ahead = s.ahead
		}
	default: // the process started again
		next.since = p.At - 1 // unlike a baseline's, the values of this point are counted
		if added, what = all, Counted; all.empty() {
			what = Repeated
		}
	}
	*s = next
	return added, what, true
}

// mayLag reports whether a point with fewer values than s may be an old one of another replica.
func (s scrape) mayLag(p Point) bool {
	if s.doubt == 0 {
		return p.Replica != s.replica
	}
	return p.At-s.doubt < int64(replicaSilence)
}

// restartedBy reports whether the start of a point shows that all its values are newer than s.
// Starts are from the clock of the target, so a start after s.at alone proves nothing.
func (s scrape) restartedBy(p Point) bool { return s.start != 0 && p.Start > s.at }

// encode writes the memory of a scraped stream. Doubt is the time since it began plus one, and
// 0 where there is none. All numbers but the replica are shortest uvarints.
//
//	0      1
//	+------+----+------------+---------------+-------+--------+
//	| 0x31 | at | at - since | replica, 8 BE | doubt | counts |
//	+------+----+------------+---------------+-------+--------+
//
// With a start or a classic point ahead it needs cluster format 3. Both are times since 1970,
// or 0, and one at least is not.
//
//	+------+----+------------+---------------+-------+-------+-------+--------+
//	| 0x32 | at | at - since | replica, 8 BE | doubt | start | ahead | counts |
//	+------+----+------------+---------------+-------+-------+-------+--------+
func (s scrape) encode() []byte {
	b := binary.AppendUvarint(append(make([]byte, 0, 32+s.counts.sizeHint()), scrapedVersion), uint64(s.at))
	b = binary.AppendUvarint(b, uint64(s.at-s.since))
	b = binary.BigEndian.AppendUint64(b, s.replica)
	doubt := uint64(0)
	if s.doubt != 0 {
		doubt = uint64(s.at-s.doubt) + 1
	}
	if b = binary.AppendUvarint(b, doubt); s.extended() {
		b[0] = scrapedVersion2
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(s.start)), uint64(s.ahead))
	}
	return s.counts.append(b)
}

// extended reports whether s needs the second encoding.
func (s scrape) extended() bool { return s.start != 0 || s.ahead != 0 }

// decodeScrape returns false for a new stream.
func decodeScrape(b []byte) (s scrape, known bool, err error) {
	return (*scratch)(nil).decodeScrape(b)
}

func (tmp *scratch) decodeScrape(b []byte) (s scrape, known bool, err error) {
	if len(b) == 0 {
		return scrape{}, false, nil
	}
	r := tmp.reader(b)
	version := r.Byte("version")
	if version != scrapedVersion && version != scrapedVersion2 {
		return scrape{}, false, ErrCorrupt
	}
	s.at = r.time(0)
	after := r.Uvarint("after")
	r.check(after < uint64(s.at))
	s.since = s.at - int64(after)
	s.replica = r.Uint64("replica")
	if doubt := r.Uvarint("doubt"); doubt > 0 {
		r.check(doubt <= uint64(s.at))
		s.doubt = s.at - int64(doubt-1)
	}
	if version == scrapedVersion2 {
		s.start, s.ahead = r.time(0), r.time(0)
		r.check(s.extended() && s.start <= s.at)
	}
	s.counts = r.counts()
	if r.Err != nil || len(r.Rest) > 0 || s.at == 0 || s.replica == 0 {
		return scrape{}, false, ErrCorrupt
	}
	return s, true, nil
}
