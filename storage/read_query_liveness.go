package storage

import (
	"context"
	"math"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// livenessScan reads the liveness rows of given metrics and nodes, with the unflushed events applied. It
// picks candidate rows by the bounds of the metrics, which never shrink, so it misses no row of the view.
type livenessScan struct {
	view *view
	ctx  context.Context
	// nodes may lose elements during the scan. It is nil for all nodes.
	nodes  *rows.NodeSet
	groups *rows.NodeSet // node / 64 of the initial nodes; nil for all
	span   window.Span   // rows without a live series in it may be skipped
	// acceptsNode, if not nil, removes a node from nodes unless it is wanted.
	acceptsNode func(node uint32) bool

	updater livenessRowUpdater
}

// visitLivenessRow receives a row that is valid until it returns. The row is accurate only for the nodes
// of the scan, and has no expired spans.
type visitLivenessRow func(m *metric, group uint32, row *rows.LivenessRow) error

func (v *view) newLivenessScan(ctx context.Context, nodes *rows.NodeSet, span window.Span) *livenessScan {
	s := &livenessScan{view: v, ctx: ctx, nodes: nodes, span: span}
	s.updater.baseWidth = v.cluster.Tiers.Base()

	if nodes != nil {
		s.groups = new(rows.NodeSet)
		for group := range nodes.Words() {
			s.groups.Add(group)
		}
	}
	return s
}

func (s *livenessScan) wantedIn(group uint32) uint64 {
	if s.nodes == nil {
		return math.MaxUint64
	}
	return s.nodes.Word(group)
}

// eachRowAt is eachRow for the metrics at some positions. It loads only those that were live in the span.
func (s *livenessScan) eachRowAt(sets labelSets, positions *rows.NodeSet, visit visitLivenessRow) error {
	live := new(rows.NodeSet)
	for i, word := range positions.Words() {
		live.AddWord(i, word)
	}
	s.view.catalogue.keepWhere(live, func(p uint32) bool {
		_, bounds := sets.boundsAt(p)
		return bounds.Overlaps(s.span)
	})

	metrics, err := metricsAt(sets, live)
	if err != nil {
		return err
	}
	return s.eachRow(metrics, visit)
}

// eachRow visits the rows of metrics that are sorted by number, group by group.
func (s *livenessScan) eachRow(metrics []*metric, visit visitLivenessRow) error {
	metrics, groups := s.view.catalogue.keepLiveMetrics(metrics, s.span, s.groups)
	if len(metrics) == 0 {
		return nil
	}
	cursor, err := s.view.livenessCursor()
	if err != nil {
		return err
	}

	scan := &metricsLivenessScan{livenessScan: s, cursor: cursor, metrics: metrics, visit: visit}
	scan.numbers = lists.Map(metrics, func(m *metric) uint32 { return m.number })
	eventsByGroup := s.findEvents(metrics)

	for group := groups.From; group < groups.To; group++ {
		if s.nodes != nil {
			next := s.nodes.Ceil(int64(group) * rows.GroupSize)
			if next < 0 || next/rows.GroupSize >= int64(groups.To) {
				break
			}
			group = uint32(next / rows.GroupSize)
		}

		if err := scan.readGroup(group, eventsByGroup[group]); err != nil {
			return err
		}
	}
	return nil
}

// plannedEvent is an unflushed event of the metric with an index in the scanned list.
type plannedEvent struct{ metricIndex, number uint32 }

// findEvents returns the unflushed events of the scan by group, sorted by metric and then in log order.
func (s *livenessScan) findEvents(metrics []*metric) map[uint32][]plannedEvent {
	if s.view.livenessEvents == nil {
		s.view.livenessEvents = newLivenessEventIndex(s.view)
	}

	x := s.view.livenessEvents
	byGroup := make(map[uint32][]plannedEvent)
	var list []plannedEvent // that of group, which is kept out of the map while events follow each other
	group := uint32(0)
	wanted := s.wantedIn(0)
	for i, m := range metrics {
		for n := x.firstEventOf(m.number); n != 0; n = x.nextEventOfMetric[n] {
			e, _ := x.event(n)
			if e.key.Group != group {
				byGroup[group] = list
				group = e.key.Group
				list = byGroup[group]
				wanted = s.wantedIn(group)
			}

			if wanted&(1<<e.nodeIndexInGroup) != 0 || e.deletesSeries && wanted != 0 {
				list = lists.AppendDoubling(list, plannedEvent{uint32(i), n})
			}
		}
	}

	byGroup[group] = list
	return byGroup
}

// metricsLivenessScan is one call of livenessScan.eachRow.
type metricsLivenessScan struct {
	*livenessScan
	cursor  *bbolt.Cursor // nil if the file has no rows
	metrics []*metric
	numbers []uint32
	visit   visitLivenessRow

	group  uint32
	events []plannedEvent // those of the group that have not been applied
}

func (s *metricsLivenessScan) readGroup(group uint32, events []plannedEvent) error {
	if err := s.view.checkAborted(s.ctx); err != nil {
		return err
	}
	if s.acceptsNode != nil {
		for slot := range rows.SetBits(s.wantedIn(group)) {
			s.acceptsNode(group*rows.GroupSize + uint32(slot))
		}
	}
	if s.wantedIn(group) == 0 {
		return nil
	}

	s.group = group
	s.events = events
	if err := joinLivenessRows(s.cursor, group, s.numbers, s.readStoredRow); err != nil {
		return err
	}
	return s.readUnstoredRows(len(s.metrics))
}

func (s *metricsLivenessScan) readStoredRow(index int, key, value []byte) error {
	if err := s.readUnstoredRows(index); err != nil {
		return err
	}

	// Checking the nodes costs less than decoding their spans.
	s.updater.Present = 0
	present, err := nodeMaskOfLivenessRow(key, value)
	if err == nil && present&s.wantedIn(s.group) != 0 {
		err = s.updater.loadRow(key, value)
	}
	if err != nil {
		return err
	}
	return s.finishRow(index)
}

// readUnstoredRows visits the rows that exist only in the heads, up to a metric.
func (s *metricsLivenessScan) readUnstoredRows(before int) error {
	for len(s.events) > 0 && int(s.events[0].metricIndex) < before {
		s.updater.Present = 0
		if err := s.finishRow(int(s.events[0].metricIndex)); err != nil {
			return err
		}
	}
	return nil
}

func (s *metricsLivenessScan) finishRow(index int) error {
	for ; len(s.events) > 0 && int(s.events[0].metricIndex) == index; s.events = s.events[1:] {
		s.updater.applyEvent(s.view.livenessEvents.event(s.events[0].number))
	}

	s.updater.dropExpiredSpans(s.view.snapshotState.oldestRetainedTime(nodeRows))
	if s.updater.Present == 0 {
		return nil
	}
	return s.visit(s.metrics[index], s.group, &s.updater.LivenessRow)
}

// metricsPerEventPage is the number of consecutive metrics whose first events share an allocation.
const metricsPerEventPage = 256

// livenessEventIndex finds the unflushed liveness events of a metric. It chains each metric's
// events into a linked list, in log order. Events are numbered from 1, through the frozen head and
// then the current head. The number 0 ends a list.
type livenessEventIndex struct {
	logs              [2]livenessLog
	firstEventsByPage map[uint32]*[metricsPerEventPage]uint32
	nextEventOfMetric []uint32 // next event of the same metric, indexed by event number
}

func newLivenessEventIndex(v *view) *livenessEventIndex {
	x := &livenessEventIndex{
		logs:              [2]livenessLog{v.heads[0].liveness, v.heads[1].liveness},
		firstEventsByPage: make(map[uint32]*[metricsPerEventPage]uint32),
	}
	n := uint32(len(x.logs[0].events) + len(x.logs[1].events))
	x.nextEventOfMetric = make([]uint32, n+1)

	var page *[metricsPerEventPage]uint32
	pageNumber := uint32(math.MaxUint32)
	for ; n > 0; n-- {
		e, _ := x.event(n)
		if e.key.Metric/metricsPerEventPage != pageNumber {
			pageNumber = e.key.Metric / metricsPerEventPage
			if page = x.firstEventsByPage[pageNumber]; page == nil {
				page = new([metricsPerEventPage]uint32)
				x.firstEventsByPage[pageNumber] = page
			}
		}

		first := &page[e.key.Metric%metricsPerEventPage]
		x.nextEventOfMetric[n], *first = *first, n
	}
	return x
}

// firstEventOf returns the number of the first event of a metric.
func (x *livenessEventIndex) firstEventOf(metric uint32) uint32 {
	if page := x.firstEventsByPage[metric/metricsPerEventPage]; page != nil {
		return page[metric%metricsPerEventPage]
	}
	return 0
}

// event returns the liveness event with number n, and the list that the event's logTimeIndex points
// into.
func (x *livenessEventIndex) event(n uint32) (*livenessEvent, []livenessLogTime) {
	log, i := &x.logs[0], int(n-1)
	if i >= len(log.events) {
		log, i = &x.logs[1], i-len(log.events)
	}
	return &log.events[i], log.logTimes
}
