package stream

import (
	"encoding/binary"
	"time"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// replicaSilence is how long the replica that is heard says nothing until another one is
// heard, and how long a count that is smaller after such a switch is taken for a late one.
// With less, replicas take turns between two scrapes and each other's place for nothing. With
// more, the values since the last point of a replica that died are counted later.
const replicaSilence = 30 * time.Second

// scrape is the memory of a stream that is scraped, whose start nobody knows.
type scrape struct {
	at      int64  // of the last point of the replica that is heard
	since   int64  // time from which on values of the process are counted
	replica uint64 // which that is
	doubt   int64  // time of the first point since a switch whose counts are smaller; 0 if the last ones were not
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
// counts have stayed smaller for replicaSilence.
func nextScraped(remembered []byte, p Point) (adds *sketch.Sketch, body []byte, what Verdict, restarted bool, err error) {
	last, known, err := decodeScrape(remembered)
	if err != nil {
		return nil, nil, 0, false, err
	}
	all, err := newCounts(p)
	if err != nil {
		return nil, nil, 0, false, err
	}
	next := scrape{at: p.At, since: last.since, replica: p.Replica, counts: all}
	if !known {
		next.since = p.At
		return nil, next.encode(), Baseline, false, nil
	}
	if p.At < last.at {
		return nil, remembered, Late, false, nil
	}
	added, grew := all.minus(last.counts)
	better := false
	if grew && added.empty() {
		next.counts, better = last.counts.refine(all)
	}
	switch since := p.At - last.at; {
	case grew && added.empty() && !better && last.doubt == 0 && since < int64(Refresh):
		return nil, remembered, Repeated, false, nil // whoever says so
	case p.Replica != last.replica && since < int64(replicaSilence):
		return nil, remembered, Unheard, false, nil
	case grew && added.empty():
		return nil, next.encode(), Repeated, false, nil
	case grew:
		adds, err := added.sketch()
		return adds, next.encode(), Counted, false, err
	case since == 0:
		return nil, remembered, Late, false, nil
	case p.Replica == last.replica && last.doubt == 0: // the process started again
	case last.doubt == 0:
		next.doubt, next.counts = p.At, last.counts
		return nil, next.encode(), Late, false, nil
	case p.At-last.doubt < int64(replicaSilence):
		next.doubt, next.counts = last.doubt, last.counts
		return nil, next.encode(), Late, false, nil
	}
	next.since = p.At - 1 // unlike a baseline's, the values of this point are counted
	if all.empty() {
		return nil, next.encode(), Repeated, true, nil
	}
	adds, err = all.sketch()
	return adds, next.encode(), Counted, true, err
}

// encode writes the memory of a scraped stream. Doubt is the time since it began plus one, and
// 0 where there is none. All numbers but the replica are shortest uvarints.
//
//	0      1
//	+------+----+------------+---------------+-------+--------+
//	| 0x31 | at | at - since | replica, 8 BE | doubt | counts |
//	+------+----+------------+---------------+-------+--------+
func (s scrape) encode() []byte {
	b := binary.AppendUvarint([]byte{scrapedVersion}, uint64(s.at))
	b = binary.AppendUvarint(b, uint64(s.at-s.since))
	b = binary.BigEndian.AppendUint64(b, s.replica)
	doubt := uint64(0)
	if s.doubt != 0 {
		doubt = uint64(s.at-s.doubt) + 1
	}
	return s.counts.append(binary.AppendUvarint(b, doubt))
}

// decodeScrape returns false for a new stream.
func decodeScrape(b []byte) (s scrape, known bool, err error) {
	if len(b) == 0 {
		return scrape{}, false, nil
	}
	r := newReader(b)
	if r.Byte("version") != scrapedVersion {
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
	s.counts = r.counts()
	if r.Err != nil || len(r.Rest) > 0 || s.at == 0 || s.replica == 0 {
		return scrape{}, false, ErrCorrupt
	}
	return s, true, nil
}
