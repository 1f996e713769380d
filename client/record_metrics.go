package client

import (
	"cmp"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// idleBuckets is the number of whole buckets without a value after which a metric or handle is idle. With a
	// larger value, fewer label sets can come and go. With a smaller one, a label that holds an ID creates more
	// series in the cluster.
	idleBuckets = 5

	// maxIdleMetrics bounds the idle metrics that a metricTable remembers. Each takes about 100 bytes and its name.
	// With a smaller value, a flood of new metrics displaces more of the rarely used ones.
	maxIdleMetrics = 10_000

	// maxSeniorityBuckets bounds the preference for an idle metric that was in use for long. With a larger value,
	// the label sets of old versions take the room of new ones for longer.
	maxSeniorityBuckets = 24 * 60 * 60 / bucketSeconds

	// limitWarningBuckets is the least time between two warnings about Options.MaxMetrics.
	limitWarningBuckets = 60 * 60 / bucketSeconds
)

// metricTable enforces Options.MaxMetrics on the metrics that the recorders of a client have in use. It is safe for
// concurrent use.
//
// The limit applies only to new metrics. The table also remembers some idle ones, so that a flood of new metrics
// cannot lock out one that has a value every few minutes.
type metricTable struct {
	limit int // if it is negative, the table stays empty
	log   *slog.Logger

	// bucket numbers the current bucket. Unlike the bucket's start, it never goes back. Writers hold mu.
	bucket atomic.Int64

	mu            sync.Mutex // guards the fields below
	useByMetric   map[window.Metric]*metricUse
	inUseCount    int
	nextWarningAt int64 // number of a bucket
}

// metricUse is an entry of a metricTable.
type metricUse struct {
	metric                  window.Metric
	firstBucket, lastBucket int64
	isInUse                 bool
}

// rank orders the idle metrics. The lowest is forgotten first.
func (u *metricUse) rank() int64 {
	return u.lastBucket + min(u.lastBucket-u.firstBucket, maxSeniorityBuckets)
}

// admit marks m as in use. It returns false instead if m is new and the limit is reached.
func (t *metricTable) admit(m window.Metric) bool {
	if t.limit < 0 {
		return true
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.useByMetric[m] == nil && t.inUseCount >= t.limit {
		return false
	}
	t.markInUseLocked(m)
	return true
}

// admitOverflow returns the metric for the values of m, which admit has rejected.
func (t *metricTable) admitOverflow(m window.Metric) window.Metric {
	overflow := window.Metric(m.Name() + `{overflow="true"}`)

	t.mu.Lock()
	defer t.mu.Unlock()
	if now := t.bucket.Load(); now >= t.nextWarningAt {
		t.nextWarningAt = now + limitWarningBuckets
		t.log.Warn(`too many metrics in use, values of new metrics are recorded with the label overflow="true"`,
			"limit", t.limit, "first", m)
	}

	// Each name has its own overflow metric, so these need a limit too.
	if t.useByMetric[overflow] == nil && t.inUseCount-t.limit >= t.limit {
		overflow = `overflow{overflow="true"}`
	}
	t.markInUseLocked(overflow)
	return overflow
}

// markInUse notes that m has had a value in the current bucket. It ignores the limit, because a handle that the
// program has kept must work.
func (t *metricTable) markInUse(m window.Metric) {
	if t.limit < 0 {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.markInUseLocked(m)
}

func (t *metricTable) markInUseLocked(m window.Metric) {
	now := t.bucket.Load()
	u := t.useByMetric[m]
	if u == nil {
		// The metric may be a substring that keeps a large string alive.
		u = &metricUse{metric: window.Metric(strings.Clone(string(m))), firstBucket: now}
		t.useByMetric[u.metric] = u
	}

	u.lastBucket = now
	if !u.isInUse {
		u.isInUse = true
		t.inUseCount++
	}
}

// remembers reports whether m is in the table, in use or idle.
func (t *metricTable) remembers(m window.Metric) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.useByMetric[m] != nil
}

// advance ends the current bucket, and frees the room of the metrics that have become idle. elapsedSeconds is the
// distance to the start of the next bucket, which a freeze or a step of the clock can change.
func (t *metricTable) advance(elapsedSeconds int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.bucket.Add(max(1, elapsedSeconds/bucketSeconds))

	for _, u := range t.useByMetric {
		if u.isInUse && now-u.lastBucket > idleBuckets {
			u.isInUse = false
			t.inUseCount--
		}
	}

	idleCount := len(t.useByMetric) - t.inUseCount
	excess := idleCount - min(t.limit, maxIdleMetrics)
	if idleCount == 0 || excess <= 0 {
		return
	}

	idle := make([]*metricUse, 0, idleCount)
	for _, u := range t.useByMetric {
		if !u.isInUse {
			idle = append(idle, u)
		}
	}
	slices.SortFunc(idle, func(a, b *metricUse) int { return cmp.Compare(a.rank(), b.rank()) })
	for _, u := range idle[:excess] {
		delete(t.useByMetric, u.metric)
	}
}
