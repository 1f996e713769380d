package validate

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/shell"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Limits bounds the cardinality of the cluster's state. 0 selects the default, and a negative
// number disables the limit. The leader enforces its own settings, so all members should have the
// same limits.
//
// At a limit, existing series continue. A sketch of a new metric, node or series is rejected and
// the rest of its batch is stored. A batch of a new producer or metric stream is rejected whole. A
// liveness report of a new series is dropped: see ReserveReports.
type Limits struct {
	Producers int64 // maximum entries in the deduplication table
	Metrics   int64 // maximum live metrics; see storage.Census
	Nodes     int64 // maximum live nodes
	Series    int64 // maximum live series, each a pair of a metric and a node
	Streams   int64 // maximum metric streams with a checkpoint
}

const (
	// DefaultMaxProducers is the default limit on producers. That many producers take 442 MiB of
	// memory, and add 2 to 4 s to each flush. Each client incarnation and each named AddValues
	// caller counts as a producer for a week.
	DefaultMaxProducers = 1_000_000
	// DefaultMaxMetrics is the default limit on metrics, where each label set counts as a metric.
	// The label sets of one name may use four fifths of the limit. That share is twice the label
	// sets of a million series with ten pods per label set.
	DefaultMaxMetrics = 250_000
	// DefaultMaxNodes is the default limit on nodes, and the largest fleet that a cluster is
	// designed for.
	DefaultMaxNodes = 1_000_000
	// DefaultMaxSeries is the default limit on series. It bounds the rows in one base bucket.
	DefaultMaxSeries = 5_000_000
	// DefaultMaxStreams is the default limit on metric streams. It is enough for a million live
	// streams plus their replacements, in case all pods restart without marking their streams as
	// ended. It bounds the index of checkpoints in memory, and the checkpoints that a flush writes
	// (BenchmarkMarked in storage).
	DefaultMaxStreams = 2_000_000
)

// A sketch of a few hundred bytes can claim 2^40 values, and a cluster can count only 2^62 values
// in its lifetime. A token bucket therefore limits the rate of values. At maxValuesPerSecond, which
// exceeds 100,000 sketches a second of 100,000 values each, the total lasts eight years.
// maxValueBurst permits backfills with large weights, and must be at least maxBatchValues.
const (
	maxBatchValues     uint64 = 16 * sketch.MaxCount // 2^44 values
	maxValueBurst      uint64 = 1 << 46
	maxValuesPerSecond uint64 = 1 << 34
)

// limitKind identifies one of the cardinality limits.
type limitKind int

const (
	producerLimit limitKind = iota
	metricLimit
	nodeLimit
	seriesLimit
	streamLimit
	numLimitKinds
)

// limitNames holds the name of each limit. The names are also label values of dmt_limit.
var limitNames = [numLimitKinds]string{"producers", "metrics", "nodes", "series", "streams"}

// errorReason returns the error reason for reaching the limit, such as max_series. The flag that
// sets the limit has the same name with a dash, such as --max-series.
func (k limitKind) errorReason() string { return "max_" + limitNames[k] }

// noLimit stands for a disabled limit. It is unreachable, yet small enough that sums of a few
// limits do not overflow.
const noLimit = math.MaxInt64 / 4

// limitCounts holds one count for each cardinality limit.
type limitCounts [numLimitKinds]int64

// Limiter enforces Limits. Concurrent requests cannot exceed the limits, because each request
// reserves capacity for its additions until they appear in the state. It is safe for concurrent
// use.
type Limiter struct {
	limits limitCounts
	now    func() time.Time

	mu                 sync.Mutex  // guards the fields below
	reservedUpperBound limitCounts // worst-case additions of requests in flight that were admitted far below the limits
	reservedExact      limitCounts // exact additions of requests in flight that were admitted near a limit
	lastRefillAt       time.Time   // time of the last refill of valueRateTokens
	valueRateTokens    uint64      // tokens left in the token bucket that limits the rate of values

	reportsMu         sync.Mutex  // guards reservedByReports; never held together with mu
	reservedByReports limitCounts // additions of the liveness reports in flight
}

// NewLimiter returns a Limiter with nothing reserved.
func NewLimiter(limits Limits) *Limiter {
	l := &Limiter{now: time.Now, valueRateTokens: maxValueBurst}
	l.lastRefillAt = l.now()
	for k, limit := range []struct{ configured, defaultValue int64 }{
		{limits.Producers, DefaultMaxProducers}, {limits.Metrics, DefaultMaxMetrics}, {limits.Nodes, DefaultMaxNodes},
		{limits.Series, DefaultMaxSeries}, {limits.Streams, DefaultMaxStreams},
	} {
		switch {
		case limit.configured == 0:
			l.limits[k] = limit.defaultValue
		case limit.configured < 0:
			l.limits[k] = noLimit
		default:
			l.limits[k] = limit.configured
		}
	}
	return l
}

// State is the part of a storage.DB that a Limiter reads.
type State interface {
	Census() storage.Census
	CensusAt(t int64) storage.Census
	MarkCount() int
	LiveStreams() int
	KnowsProducer(storage.ProducerID) bool
	Knows(metric, node string) (m, n, series bool)
	LabelledAt(name string, t int64) int
	MostLabelled() (name string, metrics int)
}

// usageForStatus returns the usage of each limit as shown by status and alarms. It excludes the
// streams that can be evicted for new streams.
func usageForStatus(s State) limitCounts {
	c := usageFromCensus(s, s.Census())
	c[streamLimit] = int64(s.LiveStreams())
	return c
}

// usageAt returns the usage of each limit that applies to new data with timestamp t. A later t
// never has a higher usage.
func usageAt(s State, t int64) limitCounts { return usageFromCensus(s, s.CensusAt(t)) }

func usageFromCensus(s State, c storage.Census) limitCounts {
	return limitCounts{int64(c.Producers), int64(c.Metrics), int64(c.Nodes), int64(c.Series), int64(s.MarkCount())}
}

// Reserve reserves capacity for the producers, metrics, nodes, series and streams that batches add,
// and rejects the entries that would exceed a limit. field names batch i in errors. The caller must
// call release after the commit, with mayBeStored false if the commit certainly stored nothing.
func (l *Limiter) Reserve(state State, batches []*Batch, field func(i int) string) (release func(mayBeStored bool), err error) {
	var values uint64
	for i, b := range batches {
		n := b.ValueCount()
		if n > maxBatchValues {
			return nil, CheckValueCount(n, field(i))
		}
		values += n
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.takeValueRateTokens(values); err != nil {
		return nil, err
	}
	refund := func(mayBeStored bool) {
		if !mayBeStored {
			l.valueRateTokens = min(maxValueBurst, l.valueRateTokens+values)
		}
	}
	usage := usageAt(state, oldestDeltaStart(batches))
	var upper limitCounts
	for _, b := range batches {
		n := int64(len(b.Data.Deltas))
		upper = upper.plus(limitCounts{metricLimit: n, nodeLimit: n, seriesLimit: n})
		switch {
		case !b.Stream:
			upper[producerLimit]++
		case b.startsStream():
			upper[streamLimit]++
		}
	}
	if l.isFarBelowLimits(usage, upper) {
		l.reservedUpperBound = l.reservedUpperBound.plus(upper)
		return func(mayBeStored bool) {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.reservedUpperBound = l.reservedUpperBound.minus(upper)
			refund(mayBeStored)
		}, nil
	}
	r := exactLimitCheck{state: state, limits: l.limits, reservedByOthers: l.reservedUpperBound.plus(l.reservedExact), addedKeys: make(map[string]bool), usageByTime: make(map[int64]limitCounts)}
	for i, b := range batches {
		if err := r.checkBatch(b, field(i)); err != nil {
			refund(false)
			return nil, err
		}
	}
	l.reservedExact = l.reservedExact.plus(r.addedCounts)
	return func(mayBeStored bool) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.reservedExact = l.reservedExact.minus(r.addedCounts)
		refund(mayBeStored)
	}, nil
}

// oldestDeltaStart returns the time of the oldest delta, or window.MaxTime if the batches have no
// deltas.
func oldestDeltaStart(batches []*Batch) int64 {
	oldest := window.MaxTime
	for _, b := range batches {
		for i := range b.Data.Deltas {
			oldest = min(oldest, b.Data.Deltas[i].Start)
		}
	}
	return oldest
}

// CheckValueCount returns an error if n values are more than one batch may hold.
func CheckValueCount(n uint64, field string) error {
	if n <= maxBatchValues {
		return nil
	}
	return api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, field+".entries", fmt.Sprint(maxBatchValues)),
		"%s.entries: %d values in one batch, at most %d are accepted", field, n, maxBatchValues)
}

// isFarBelowLimits reports whether a request that adds at most upper can skip the lookup of each
// entry. Such requests may together reserve only half of the free capacity; the other half stays
// available for requests that are checked exactly. The caller holds mu.
func (l *Limiter) isFarBelowLimits(usage, upper limitCounts) bool {
	for k := range numLimitKinds {
		if upper[k] > 0 && usage[k]+l.reservedExact[k]+2*(l.reservedUpperBound[k]+upper[k]) > l.limits[k] {
			return false
		}
	}
	return true
}

// takeValueRateTokens takes n tokens from the token bucket that limits the rate of values. The
// caller holds mu.
func (l *Limiter) takeValueRateTokens(n uint64) error {
	now := l.now()
	if d := now.Sub(l.lastRefillAt); d > 0 {
		// Cap the elapsed time at the time of a full refill, to avoid overflow.
		ms := min(uint64(d.Milliseconds()), 1000*(maxValueBurst/maxValuesPerSecond)+1)
		l.valueRateTokens = min(maxValueBurst, l.valueRateTokens+ms*(maxValuesPerSecond/1000))
		l.lastRefillAt = l.lastRefillAt.Add(time.Duration(d.Milliseconds()) * time.Millisecond)
	}
	if n <= l.valueRateTokens {
		l.valueRateTokens -= n
		return nil
	}
	d := api.Detail(reasonValueRate, "batches", fmt.Sprint(maxValuesPerSecond))
	d.RetryAfterMs = int64(min(10_000, (n-l.valueRateTokens)/(maxValuesPerSecond/1000)+1))
	return api.Error(connect.CodeResourceExhausted, d, "rate limit of %d values a second exceeded: a higher rate would overflow the cluster's value count within a few years", maxValuesPerSecond)
}

// ReasonMaxProducers is the reason for rejecting a new producer at the limit.
const ReasonMaxProducers = "max_producers"

const reasonValueRate = "max_value_rate"

func (c limitCounts) plus(o limitCounts) limitCounts {
	for k := range c {
		c[k] += o[k]
	}
	return c
}

func (c limitCounts) minus(o limitCounts) limitCounts {
	for k := range c {
		c[k] -= o[k]
	}
	return c
}

// exactLimitCheck checks one request against the limits by looking up each of its entries. It is
// used only near a limit.
type exactLimitCheck struct {
	state            State
	limits           limitCounts
	reservedByOthers limitCounts           // capacity that other requests have reserved
	usageByTime      map[int64]limitCounts // cached results of usageAt, keyed by the timestamp of the data
	// addedTimesByKind holds the data timestamps of the metrics, nodes and series that this request
	// adds, in ascending order.
	addedTimesByKind [numLimitKinds][]int64
	addedCounts      limitCounts // capacity that this request has taken so far
	// addedKeys holds the producers, metrics, nodes and series that this request adds. Each key is
	// a letter for the kind, followed by the name.
	addedKeys map[string]bool
}

// checkBatch applies all limits to b. At the stream limit, an atomic batch that starts a new metric
// stream is rejected. Salvaged streams are not atomic, and may exceed that limit, because they
// restore writes that the cluster has already acknowledged.
func (c *exactLimitCheck) checkBatch(b *Batch, field string) error {
	if err := c.checkProducer(b, field); err != nil {
		return err
	}
	if b.Atomic && b.startsStream() && !c.hasCapacity(streamLimit) {
		rejection := c.rejectionForLimit(streamLimit)
		b.RejectAll(rejection.Reason, rejection.Message)
		return nil
	}
	b.filterDeltas(c.checkDelta)
	if b.startsStream() && !b.Rejected() {
		c.addedCounts[streamLimit]++
	}
	return nil
}

func (c *exactLimitCheck) rejectionForLimit(k limitKind) *dmtv1.Refusal {
	return &dmtv1.Refusal{Reason: k.errorReason(), Message: fmt.Sprintf(
		"the cluster has reached its limit on %s (%s: %d); existing ones are still accepted", limitNames[k], k.errorReason(), c.limits[k])}
}

// checkProducer rejects a new producer at the limit.
func (c *exactLimitCheck) checkProducer(b *Batch, field string) error {
	id := b.Data.Producer
	if b.Stream || id.SharedByRequests() || c.state.KnowsProducer(id) || c.addedKeys["p"+string(id[:])] {
		return nil
	}
	if !c.hasCapacity(producerLimit) {
		noun := "producers"
		if b.Atomic {
			noun = "callers and clients"
		} else {
			field += ".producer"
		}
		d := api.Detail(ReasonMaxProducers, field, fmt.Sprint(c.limits[producerLimit]))
		d.RetryAfterMs = 10_000
		return api.Error(connect.CodeResourceExhausted, d,
			"%s: the cluster has reached its limit on %s (%s: %d); existing ones are still accepted", field, noun, ReasonMaxProducers, c.limits[producerLimit])
	}
	c.recordAddition(producerLimit, "p"+string(id[:]))
	return nil
}

// checkDelta returns the reason for rejecting d, or nil.
func (c *exactLimitCheck) checkDelta(d *storage.Delta) *dmtv1.Refusal {
	metric, node, series := c.state.Knows(d.Metric, d.Node)
	if name, labels, _ := strings.Cut(d.Metric, "{"); labels != "" && !metric && !c.addedKeys["m"+d.Metric] {
		if limit := c.limits[metricLimit] / 5 * alarmThresholdFifths; int64(c.state.LabelledAt(name, d.Start))+c.addedCountAt(metricLimit, d.Start) >= limit && limit > 0 {
			return &dmtv1.Refusal{Reason: metricLimit.errorReason(), Message: fmt.Sprintf(
				"%s has %d label sets, and the rest of the limit of %d metrics is reserved for other names: check for a label that holds a path or an ID", name, limit, c.limits[metricLimit])}
		}
	}
	isNew := [numLimitKinds]bool{metricLimit: !metric, nodeLimit: !node, seriesLimit: !series}
	keys := [numLimitKinds]string{metricLimit: "m" + d.Metric, nodeLimit: "n" + d.Node, seriesLimit: "s" + d.Metric + "\x00" + d.Node}
	for k := metricLimit; k <= seriesLimit; k++ {
		isNew[k] = isNew[k] && !c.addedKeys[keys[k]]
		if isNew[k] && !c.hasCapacityAt(k, d.Start) {
			return c.rejectionForLimit(k)
		}
	}
	for k := metricLimit; k <= seriesLimit; k++ {
		if isNew[k] {
			c.recordAddition(k, keys[k])
			at, _ := slices.BinarySearch(c.addedTimesByKind[k], d.Start+1)
			c.addedTimesByKind[k] = slices.Insert(c.addedTimesByKind[k], at, d.Start)
		}
	}
	return nil
}

// hasCapacity reports whether a producer or a stream can be added.
func (c *exactLimitCheck) hasCapacity(k limitKind) bool {
	return c.usageAt(window.MaxTime)[k]+c.addedCounts[k] < c.limits[k]
}

// hasCapacityAt reports whether a metric, node or series with data of time t can be added.
func (c *exactLimitCheck) hasCapacityAt(k limitKind, t int64) bool {
	return c.usageAt(t)[k]+c.addedCountAt(k, t) < c.limits[k]
}

// usageAt returns the capacity that is in use or reserved by other requests, for data with
// timestamp t.
func (c *exactLimitCheck) usageAt(t int64) limitCounts {
	usage, ok := c.usageByTime[t]
	if !ok {
		usage = usageAt(c.state, t).plus(c.reservedByOthers)
		c.usageByTime[t] = usage
	}
	return usage
}

// addedCountAt returns how many additions of this request count as live for data with timestamp t.
func (c *exactLimitCheck) addedCountAt(k limitKind, t int64) int64 {
	older, _ := slices.BinarySearch(c.addedTimesByKind[k], storage.AliveFrom(t))
	return int64(len(c.addedTimesByKind[k]) - older)
}

func (c *exactLimitCheck) recordAddition(k limitKind, key string) {
	c.addedKeys[key] = true
	c.addedCounts[k]++
}

// IsLimit reports whether reason names a cardinality limit.
func IsLimit(reason string) bool {
	for k := range numLimitKinds {
		if reason == k.errorReason() {
			return true
		}
	}
	return false
}

// alarmThresholdFifths is the share of a limit, in fifths, at which an alarm is raised. It is also the
// largest share of the metric limit that the label sets of one name may use.
const alarmThresholdFifths = 4

// Alarms returns an alarm for each limit that is nearly reached.
func (l *Limiter) Alarms(s State) (list []raftfsm.Alarm) {
	for k, n := range usageForStatus(s) {
		if limit := l.limits[k]; n >= limit-limit/5*(5-alarmThresholdFifths) {
			text := fmt.Sprintf("%d %s of at most %d: new ones are rejected at the limit; see --max-%s of dmt serve", n, limitNames[k], limit, limitNames[k])
			if name, labelSets := s.MostLabelled(); limitKind(k) == metricLimit && labelSets > 1 {
				text += fmt.Sprintf("; %d of them are label sets of %s, which \"dmt delete %s\" deletes", labelSets, name, shell.Quote(name+"{*}"))
			}
			list = append(list, raftfsm.Alarm{Name: "limit", Text: text})
		}
	}
	return list
}

// Usage returns each limit with its current usage. A disabled limit is reported as 0.
func (l *Limiter) Usage(s State) []*dmtv1.Limit {
	usage := usageForStatus(s)
	list := make([]*dmtv1.Limit, numLimitKinds)
	for k := range numLimitKinds {
		list[k] = &dmtv1.Limit{Name: limitNames[k], Used: uint64(usage[k])}
		if l.limits[k] < noLimit {
			list[k].Limit = uint64(l.limits[k])
		}
	}
	return list
}

// extraEvictionDivisor sets how many more streams than necessary are evicted: the stream limit
// divided by this number. Evicting more makes scans rarer, but drops checkpoints sooner.
const extraEvictionDivisor = 100

// CountNewStreams returns how many batches start a metric stream with a known sender, and the time
// of their newest point in Unix milliseconds. Only such a stream may evict an ended stream at the
// stream limit.
func CountNewStreams(batches []*Batch) (n int, newestMs int64) {
	for _, b := range batches {
		if !b.startsStream() {
			continue
		}
		if header, _ := stream.Split(b.Checkpoints[0].Value); header.Sender != 0 {
			n, newestMs = n+1, max(newestMs, header.LastMs)
		}
	}
	return n, newestMs
}

// ExcessStreams returns how many streams to evict so that n new streams fit, or 0.
func (l *Limiter) ExcessStreams(s State, n int) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	limit := l.limits[streamLimit]
	excess := int64(s.MarkCount()+n) + l.reservedUpperBound[streamLimit] + l.reservedExact[streamLimit] - limit
	if excess <= 0 {
		return 0
	}
	return int(excess + limit/extraEvictionDivisor)
}
