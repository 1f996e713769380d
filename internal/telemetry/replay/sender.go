package replay

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

// scrapedPoint is the event of a point, which the replay fills in.
type scrapedPoint struct {
	*Event
	isWanted bool // the slice fills this time of the series
}

// sender holds the state that a cluster and its leader would have of one target. It implements stream.Store.
type sender struct {
	now         time.Time
	monitor     stream.Monitor
	marks       map[stream.Key][]byte
	groups      map[uint32][]stream.Ref
	lastPointAt map[stream.Key]int64

	// unsettled holds the points of each stream whose values may yet be confirmed, in time order.
	unsettled map[stream.Key][]scrapedPoint
	lastHeld  map[stream.Key]scrapedPoint
}

// replaySender applies the points of one target scrape by scrape, as they would have arrived.
func replaySender(ctx context.Context, points []scrapedPoint, now time.Time) error {
	s := &sender{
		now:         now,
		marks:       make(map[stream.Key][]byte),
		groups:      make(map[uint32][]stream.Ref),
		lastPointAt: make(map[stream.Key]int64),
		unsettled:   make(map[stream.Key][]scrapedPoint),
		lastHeld:    make(map[stream.Key]scrapedPoint),
	}
	slices.SortStableFunc(points, func(a, b scrapedPoint) int { return cmp.Compare(a.Point.At, b.Point.At) })

	for len(points) > 0 {
		n := 1
		for n < len(points) && points[n].Point.At == points[0].Point.At {
			n++
		}
		if err := cmp.Or(ctx.Err(), s.applyScrape(points[:n])); err != nil {
			return err
		}
		points = points[n:]
	}

	// The streams are silent now, which settles their last steps.
	session := s.newSession()
	for key, held := range s.lastHeld {
		last := held.Point
		st, err := session.Open(last.Stream, s.marks[key], last.Point)
		if err == nil {
			err = s.recheck(&st, last)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *sender) newSession() *stream.Session {
	session := stream.NewSession(s, s.now, s.lastPointAt)
	session.HasArrived = s.monitor.HasArrived
	session.ScrapedUntil = s.monitor.ScrapedUntil
	session.DownSince = s.monitor.DownSince
	return session
}

func (s *sender) applyScrape(points []scrapedPoint) error {
	var recorded stream.Source
	for _, e := range points {
		p := e.Point
		s.monitor.RecordArrival(&p.Stream, &p.Point)
		if p.End {
			continue
		}

		s.lastPointAt[p.Stream.Key] = p.At
		if source := (stream.Source{Sender: p.Stream.Sender.ID, Replica: p.Replica}); source != recorded {
			s.monitor.RecordScrapes(source, p.At, p.At)
			recorded = source
		}
	}

	session := s.newSession()
	for _, e := range points {
		if err := s.applyPoint(session, e); err != nil {
			return err
		}
	}
	return nil
}

func (s *sender) applyPoint(session *stream.Session, e scrapedPoint) error {
	p := e.Point
	st, err := session.Open(p.Stream, s.marks[p.Stream.Key], p.Point)
	if err != nil {
		return err
	}
	r, err := st.Next(p.Point)
	if err != nil {
		return err
	}

	// A held step that joins this one would carry its values across a cut, where the neighbouring slice may
	// count them too. So it is settled first.
	if r.IsHeld && r.Confirmed == nil {
		if last, ok := s.lastHeld[p.Stream.Key]; ok && e.isWanted != last.isWanted {
			if err := s.recheck(&st, last.Point); err != nil {
				return err
			}
			if r, err = st.Next(p.Point); err != nil {
				return err
			}
		}
	}

	st.Accept(r)
	s.recordResult(e, &r)
	s.confirm(p.Stream.Key, r.Confirmed)
	return s.storeCheckpoint(&st, &p.Stream)
}

func (s *sender) recordResult(e scrapedPoint, r *stream.Result) {
	p := e.Point
	if r.Invalid != nil {
		e.reason = outcome.Rejection(intake.ReasonBadPoint, r.Invalid.Error())
		return
	}

	e.isLive = p.IsLivenessReport(r.Verdict)
	if p.End {
		return
	}

	e.Values, e.Since = r.NewValues, r.Since
	e.isFromZero = r.FromZero
	e.reason, _ = s.monitor.Observe(&p.Stream, &p.Point, r.Observation())
	if r.IsHeld {
		s.lastHeld[p.Stream.Key] = e
	}
	if r.Verdict == stream.Baseline || r.Verdict == stream.Conflict {
		s.unsettled[p.Stream.Key] = append(s.unsettled[p.Stream.Key], e)
	}
}

// recheck settles the values that a stream may hold for the point p.
func (s *sender) recheck(st *stream.Stream, p *intake.Point) error {
	r, err := st.Next(stream.Point{At: p.At, Cumulative: true, Replica: p.Replica, Recheck: true})
	if err == nil {
		st.Accept(r)
		s.confirm(p.Stream.Key, r.Confirmed)
	}
	return err
}

// confirm gives confirmed values, which may be nil, to the event of their point.
func (s *sender) confirm(key stream.Key, c *stream.Confirmed) {
	if c == nil {
		return
	}

	reason := s.monitor.ObserveConfirmation(key, c.Values.Count(), c.IsUnexplained, false)
	for _, e := range s.unsettled[key] {
		if c.Since < e.Point.At && e.Point.At <= c.At && e.reason != stream.ReasonUnclearRestart {
			e.reason = reason
		}
		if e.Point.At == c.At {
			e.Values, e.Since = c.Values, c.Since
			break
		}
	}

	s.unsettled[key] = slices.DeleteFunc(s.unsettled[key], func(e scrapedPoint) bool { return e.Point.At <= c.At })
}

func (s *sender) storeCheckpoint(st *stream.Stream, id *stream.Identity) error {
	change, err := st.Change()
	if err != nil {
		return err
	}

	for _, w := range change.Writes {
		if w.Before == nil {
			s.groups[id.Group] = append(s.groups[id.Group], stream.Ref{Key: w.Key, Sender: id.Sender.ID})
		}
		s.marks[w.Key] = w.After
	}
	if w := change.Sender; w != nil {
		s.marks[w.Key] = w.After
	}
	return nil
}

func (s *sender) Read(keys []stream.Key) ([][]byte, error) {
	values := make([][]byte, len(keys))
	for i, key := range keys {
		values[i] = s.marks[key]
	}
	return values, nil
}

func (s *sender) StreamGroup(_ uint64, group uint32, limit int) ([]stream.Ref, int) {
	refs := s.groups[group]
	return refs[:min(len(refs), limit)], len(refs)
}

// StreamFamily finds nothing, because only the streams of OTLP have families.
func (*sender) StreamFamily(uint64, int) ([]stream.Ref, int) { return nil, 0 }

func (*sender) ForgottenMs() int64 { return 0 }
