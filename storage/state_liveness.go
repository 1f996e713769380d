package storage

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// ExactLiveSpans is the number of a series' newest live spans in which storage closes no gap. Older ones may
// include times at which the series did not exist. It determines replicated state, so it must not change.
const ExactLiveSpans = 8

// Liveness records when each series was live. It is derived from three kinds of event, called
// signals: a value, a liveness report, and the end of a series. Each signal belongs to one base
// bucket.
//
// Apply appends an event to the head for every delta and report. The flush applies the events to
// the stored rows. Readers apply the unflushed events to copies of those rows. Both use
// livenessRowUpdater and log order, so the result does not depend on when a member flushes. See
// "Liveness" in DESIGN.md.
//
// The constants are part of ClusterFormat2. Changing one needs a new format.
const (
	// reportCoverSeconds is how long after its bucket a report keeps a series live. Further reports
	// in that time are not logged. A larger value saves log entries, but detects a silent series
	// later.
	reportCoverSeconds = 30

	// maxLiveGapSeconds is the longest silence within one live span: a scrape interval of two
	// minutes, plus reportCoverSeconds. A larger value hides longer outages. A smaller one splits
	// the spans of slow senders.
	maxLiveGapSeconds = 120 + reportCoverSeconds
)

// livenessLog holds the liveness events of a head in log order. Its slices are append-only, so a
// copy is a snapshot.
type livenessLog struct {
	events   []livenessEvent
	logTimes []livenessLogTime
}

// livenessEvent is one change to a liveness row. It records a value, a liveness report or the end
// of one series. If deletesSeries is set, it instead removes some series from the row.
type livenessEvent struct {
	key                   rows.LivenessKey
	bucketStartOrNodeMask int64  // start of the base bucket; if deletesSeries is set, a bit mask of the deleted nodes
	logTimeIndex          uint32 // index into livenessLog.logTimes
	nodeIndexInGroup      uint8
	signal                rows.Signal
	deletesSeries         bool
}

const livenessEventBytes = 24

// livenessLogTime records when a liveness event was applied: the log clock in minutes, and the
// retention cutoff at that moment. Liveness has the same retention as node rows.
type livenessLogTime struct{ logClockMinute, retentionCutoff int64 }

// liveTimeOfSpan converts a stored live span to a span of time. If its last event is a liveness
// report, the time is extended by reportCoverSeconds.
func liveTimeOfSpan(s rows.LiveSpan, base window.Width) window.Span {
	span := window.Span{From: s.First, To: s.Last + int64(base)}
	if s.Signal == rows.SignalReport {
		span.To += reportCoverSeconds
	}
	return span
}

// isWithinLiveGap reports whether the buckets at earlier and later are close enough to belong to
// one live span.
func isWithinLiveGap(earlier, later int64, base window.Width) bool {
	return later-earlier-int64(base) <= maxLiveGapSeconds
}

// addLivenessSignal adds a value, report or end to the live spans of a series, in place.
func addLivenessSignal(spans []rows.LiveSpan, at int64, signal rows.Signal, base window.Width) []rows.LiveSpan {
	i := len(spans) - 1 // search for the last span that begins no later than at
	for i >= 0 && spans[i].First > at {
		i--
	}
	switch {
	case i >= 0 && at < spans[i].Last:
	case i >= 0 && at == spans[i].Last:
		spans[i].Signal = max(spans[i].Signal, signal)
	case i >= 0 && signal == rows.SignalEnd && spans[i].Signal == rows.SignalEnd:
		return spans // the series has already ended; recording the end again would extend its live time
	case i >= 0 && isWithinLiveGap(spans[i].Last, at, base):
		spans[i].Last, spans[i].Signal = at, signal
	default:
		i++
		spans = slices.Insert(spans, i, rows.LiveSpan{First: at, Last: at, Signal: signal})
	}
	spans[i].Reported = spans[i].Reported || signal == rows.SignalReport
	if i+1 < len(spans) && isWithinLiveGap(at, spans[i+1].First, base) {
		return joinLiveSpans(spans, i)
	}
	if len(spans) <= rows.MaxLiveSpans {
		return spans
	}
	// There are too many spans, so close the shortest gap in the older half of the list. This
	// preserves recent gaps and long gaps.
	shortest := 0
	for i := range rows.MaxLiveSpans - ExactLiveSpans {
		if spans[i+1].First-spans[i].Last < spans[shortest+1].First-spans[shortest].Last {
			shortest = i
		}
	}
	return joinLiveSpans(spans, shortest)
}

// joinLiveSpans joins spans i and i+1.
func joinLiveSpans(spans []rows.LiveSpan, i int) []rows.LiveSpan {
	spans[i+1].First, spans[i+1].Reported = spans[i].First, spans[i].Reported || spans[i+1].Reported
	return slices.Delete(spans, i, i+1)
}

// livenessRowUpdater applies liveness events to one decoded row at a time.
type livenessRowUpdater struct {
	rows.LivenessRow
	baseWidth window.Width
}

// loadRow decodes a stored liveness row into the updater. A nil value gives an empty row.
func (u *livenessRowUpdater) loadRow(key, value []byte) error {
	if value == nil {
		u.Present = 0
		return nil
	}
	payload, err := rows.VerifyChecksum(rows.TableLiveness, key, value)
	if err == nil {
		err = u.Parse(payload)
	}
	if err != nil {
		return livenessRowError(key, err)
	}
	return nil
}

func livenessRowError(key []byte, err error) error {
	return newDamagedError(rows.TableLiveness, "key "+rows.KeyText(key), err)
}

// applyEvents applies consecutive events to the loaded liveness row. Before each event, it drops
// the series' spans that had expired when the event was logged. An earlier flush may or may not
// have dropped them already. The result is the same, because retention cutoffs only advance.
func (u *livenessRowUpdater) applyEvents(run livenessLog) {
	for i := range run.events {
		u.applyEvent(&run.events[i], run.logTimes)
	}
}

func (u *livenessRowUpdater) applyEvent(e *livenessEvent, clocks []livenessLogTime) {
	if e.deletesSeries {
		u.Present &^= uint64(e.bucketStartOrNodeMask)
		return
	}
	s, clock := &u.Series[e.nodeIndexInGroup], clocks[e.logTimeIndex]
	if u.Present&(1<<e.nodeIndexInGroup) == 0 {
		u.Present, s.Spans = u.Present|1<<e.nodeIndexInGroup, s.Spans[:0]
	}
	u.expireSeries(s, clock.retentionCutoff)
	s.WrittenMinute, s.Spans = clock.logClockMinute, addLivenessSignal(s.Spans, e.bucketStartOrNodeMask, e.signal, u.baseWidth)
}

// dropExpiredSpans drops the spans that end at or before cutoff, and reports whether there were
// any.
func (u *livenessRowUpdater) dropExpiredSpans(cutoff int64) (changed bool) {
	for slot := range rows.SetBits(u.Present) {
		s := &u.Series[slot]
		changed = u.expireSeries(s, cutoff) || changed
		if len(s.Spans) == 0 {
			u.Present &^= 1 << slot
		}
	}
	return changed
}

func (u *livenessRowUpdater) expireSeries(s *rows.SeriesLiveness, cutoff int64) (changed bool) {
	for len(s.Spans) > 0 && liveTimeOfSpan(s.Spans[0], u.baseWidth).To <= cutoff {
		s.Spans, changed = slices.Delete(s.Spans, 0, 1), true
	}
	return changed
}

// livenessEventRange locates consecutive events in a livenessLog that all change the same liveness
// row.
type livenessEventRange struct {
	key                  rows.LivenessKey
	livenessLogIndex     int
	firstEvent, endEvent int
}

func (r livenessEventRange) eventsIn(logs []livenessLog) livenessLog {
	return livenessLog{events: logs[r.livenessLogIndex].events[r.firstEvent:r.endEvent], logTimes: logs[r.livenessLogIndex].logTimes}
}

// splitEventsByRow finds the ranges of consecutive events that change the same liveness row. It
// returns them sorted by row key, and then in log order.
func splitEventsByRow(logs []livenessLog) []livenessEventRange {
	var runs []livenessEventRange
	for n, l := range logs {
		for i := range l.events {
			e := &l.events[i]
			if last := len(runs) - 1; last >= 0 && runs[last].key == e.key && runs[last].livenessLogIndex == n && runs[last].endEvent == i {
				runs[last].endEvent++
			} else {
				runs = lists.AppendDoubling(runs, livenessEventRange{e.key, n, i, i + 1})
			}
		}
	}
	slices.SortFunc(runs, func(a, b livenessEventRange) int {
		if a.key != b.key {
			return compareLivenessKeys(a.key, b.key)
		}
		return cmp.Or(a.livenessLogIndex-b.livenessLogIndex, a.firstEvent-b.firstEvent)
	})
	return runs
}

func compareLivenessKeys(a, b rows.LivenessKey) int {
	return cmp.Compare(uint64(a.Group)<<32|uint64(a.Metric), uint64(b.Group)<<32|uint64(b.Metric))
}
