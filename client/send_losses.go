package client

import (
	"context"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxLossReportBytes bounds the losses that a report lists by metric and node. A larger report
	// would name more of them, and take more of a narrow link.
	maxLossReportBytes = 32 << 10

	// lossOverheadBytes is the encoded size of an entry without its texts. It keeps a report below api.MaxLossReports.
	lossOverheadBytes = 20

	// maxLossReportWait is how long Close waits for a report when it has no values left to send.
	maxLossReportWait = 2 * time.Second
)

// lossReport sums up the losses of which the cluster does not know, for its table of senders. The
// next batch carries it, and a member counts it if that batch is newly ingested. The zero value is empty.
type lossReport struct {
	entries   map[lossKey]*dmtv1.LossReport
	sizeBytes int
	dueAt     time.Time // from then on, the report does not wait for a batch of values
}

type lossKey struct {
	name, node, reason       string
	mayBeCounted, isOverflow bool
}

// add merges l into the report, and takes ownership of it.
func (r *lossReport) add(l *dmtv1.LossReport, dueAt time.Time) {
	if r.entries == nil {
		*r = lossReport{entries: make(map[lossKey]*dmtv1.LossReport), dueAt: dueAt}
	}

	limitBytes := maxLossReportBytes
	if api.IsRejectedName(l.Reason) {
		limitBytes /= 2 // generated names would fill the report, and hide the names of other losses
	}

	key := lossKey{name: window.Metric(l.Metric).Name(), node: l.Node, reason: l.Reason, mayBeCounted: l.MayBeCounted}
	if r.entries[key] == nil && r.sizeBytes >= limitBytes {
		key = lossKey{reason: l.Reason, mayBeCounted: l.MayBeCounted, isOverflow: true}
	}

	sum := r.entries[key]
	if sum == nil {
		// The texts may be parts of a much longer one.
		l.Metric, l.Node = strings.Clone(l.Metric), strings.Clone(l.Node)
		key.name, key.node = strings.Clone(key.name), strings.Clone(key.node)
		r.entries[key] = l
		r.sizeBytes += len(l.Metric) + len(l.Node) + len(l.Reason) + lossOverheadBytes
		return
	}

	sum.Points += min(l.Points, math.MaxUint32-sum.Points)
	sum.Values += min(l.Values, math.MaxUint64-sum.Values)

	// An overflow entry keeps the name or node that all of its losses share.
	if window.Metric(sum.Metric).Name() != window.Metric(l.Metric).Name() {
		sum.Metric = ""
	}
	if sum.Node != l.Node {
		sum.Node = ""
	}
}

func (r *lossReport) isDue() bool { return r.entries != nil && !time.Now().Before(r.dueAt) }

// reportLoss adds a loss to the report. The caller holds sender.mu.
func (s *sender) reportLoss(a *sourceState, reason string, d Dropped, mayBeCounted bool) {
	// The names may be invalid, and protobuf cannot carry invalid UTF-8.
	clean := func(text string) string { return strings.ToValidUTF8(text[:min(len(text), window.MaxNodeBytes)], "?") }
	if len(d.Metric) > window.MaxNodeBytes {
		d.Metric = window.Metric(d.Metric).Name()
	}

	l := &dmtv1.LossReport{Metric: clean(d.Metric), Node: clean(d.Node), Reason: reason, Points: 1, Values: d.Values, MayBeCounted: mayBeCounted}

	// A source that still has values to send does so well within two intervals.
	s.lossReport.add(l, time.Now().Add(2*a.flushEvery))
}

// attachLosses moves the report to a new batch. The caller holds sender.mu.
func (s *sender) attachLosses(b *batch) {
	if len(b.deltas) == 0 || !s.sendsLossesAlone {
		b.losses = slices.Collect(maps.Values(s.lossReport.entries))
		s.lossReport = lossReport{}
	}

	// An unreadable record names no node, so take one from the client's other values. A report that is due
	// travels ahead of them.
	deltas := b.deltas
	if len(deltas) == 0 {
		deltas = s.queue.readyDeltas
	}
	for _, l := range b.losses {
		if l.Reason == ReasonDamaged && len(deltas) > 0 {
			l.Node = deltas[0].node
		}
	}
}

// restoreLosses takes back the report of a batch that is given up. The caller holds sender.mu.
func (s *sender) restoreLosses(b *batch) {
	for _, l := range b.losses {
		if b.maybeIngested {
			l.Points, l.Values = 0, 0 // a member may have counted them
		}
		s.lossReport.add(l, time.Now().Add(2*s.options.FlushEvery))
	}
}

// awaitLossReport sends the remaining losses during Close. It ignores failures, because no values depend on it.
func (s *sender) awaitLossReport(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, maxLossReportWait)
	defer cancel()

	// A rejected report comes back at once, so only the first attempt is without a pause.
	retry := time.NewTicker(backoffMin)
	defer retry.Stop()
	isDue := true

	for ctx.Err() == nil {
		s.mu.Lock()
		if isDue && s.lossReport.entries != nil {
			s.lossReport.dueAt = time.Time{}
			isDue = false
		}
		s.startQueuedBatches()
		isDone, batchDone := s.lossReport.entries == nil && len(s.batchesInFlight) == 0, s.batchDone
		s.mu.Unlock()
		if isDone {
			return
		}

		select {
		case <-batchDone:
		case <-retry.C:
			isDue = true
		case <-ctx.Done():
		}
	}
}
