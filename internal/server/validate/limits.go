package validate

import (
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/share"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Limits bounds the cardinality of the cluster's state. In each field, 0 selects the default and a
// negative number disables the limit. The leader enforces its own settings, so all members should
// have the same limits.
//
// At a limit, existing series continue, and small names may use a reserve; see fitsReserve. Other
// additions fail as follows:
//   - A sketch for a new metric, node or series is rejected. The rest of its batch is stored.
//   - A batch from a new producer or metric stream is rejected whole.
//   - A liveness report for a new series is dropped.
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
	// DefaultMaxMetrics is the default limit on metrics. Each label set counts as one metric. For
	// comparison, a million series with ten pods per label set need 100,000.
	DefaultMaxMetrics = 250_000
	// DefaultMaxNodes is the default limit on nodes, and the largest fleet that a cluster is
	// designed for.
	DefaultMaxNodes = 1_000_000
	// DefaultMaxSeries is the default limit on series. It bounds the rows in one base bucket.
	DefaultMaxSeries = 5_000_000
	// DefaultMaxStreams is the default limit on metric streams. It is enough for a million live
	// streams to be replaced at once, as when all pods restart without ending their streams. The
	// limit bounds the memory for the checkpoint index and the work of a flush (BenchmarkMarked in
	// storage).
	DefaultMaxStreams = 2_000_000
)

// These constants limit the rate of ingested values, with a token bucket. A cluster can count only
// 2^62 values in its lifetime, and a single small sketch can claim 2^40. Without the limit, a
// faulty client could soon overflow the count.
const (
	maxBatchValues uint64 = 16 * sketch.MaxCount // a batch may hold at most 2^44 values

	// maxValueBurst is the size of the token bucket. It permits backfills with large weights, and
	// must be at least maxBatchValues.
	maxValueBurst uint64 = 1 << 46

	// maxValuesPerSecond is enough for 100,000 sketches a second with 100,000 values each. At this
	// rate, the cluster's count of values overflows after eight years.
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

// noLimit is the value of a disabled limit. No real count can reach it, and adding a few such
// values does not overflow an int64.
const noLimit = math.MaxInt64 / 4

// limitCounts holds one count for each cardinality limit.
type limitCounts [numLimitKinds]int64

// Limiter enforces Limits. Concurrent requests cannot exceed the limits, because each request
// reserves capacity for its additions until they appear in the state. It is safe for concurrent
// use.
type Limiter struct {
	limits limitCounts
	now    func() time.Time

	mu sync.Mutex // guards the fields below
	// reservedWorstCase is the capacity reserved by requests far below the limits. To save lookups,
	// such a request assumes that all its metrics, nodes and series are new.
	reservedWorstCase limitCounts
	// reservedExact is the capacity reserved by requests near a limit. Such a request looks up each
	// entry, and reserves capacity only for the new ones.
	reservedExact   limitCounts
	reservedShares  reservedShares // reservedExact by name
	rejectedNames   [numLimitKinds]rejectedNames
	lastRefillAt    time.Time // time of the last refill of valueRateTokens
	valueRateTokens uint64    // number of values that the rate limit allows now

	reportsMu                 sync.Mutex     // guards the fields below; never held together with mu
	reservedByLivenessReports limitCounts    // capacity reserved for the new series in uncommitted liveness reports
	reportShares              reservedShares // the same by name
}

// NewLimiter returns a Limiter with nothing reserved.
func NewLimiter(limits Limits) *Limiter {
	l := &Limiter{now: time.Now, valueRateTokens: maxValueBurst}
	l.lastRefillAt = l.now()
	for k, limit := range []struct{ configured, defaultValue int64 }{
		{limits.Producers, DefaultMaxProducers}, {limits.Metrics, DefaultMaxMetrics}, {limits.Nodes, DefaultMaxNodes},
		{limits.Series, DefaultMaxSeries}, {limits.Streams, DefaultMaxStreams},
	} {
		l.rejectedNames[k] = make(rejectedNames)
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
	Shares() share.Index
}

// reportedUsage returns how much of each cardinality limit is used, for the status output and for
// alarms. It does not count the streams that could be evicted to make room for new streams.
func reportedUsage(s State) limitCounts {
	c := usageFromCensus(s, s.Census())
	c[streamLimit] = int64(s.LiveStreams())
	return c
}

// usageAt returns how much of each cardinality limit is used. It counts the metrics, nodes and
// series that are live at time t. A later time never gives a higher usage.
func usageAt(s State, t int64) limitCounts { return usageFromCensus(s, s.CensusAt(t)) }

func usageFromCensus(s State, c storage.Census) limitCounts {
	return limitCounts{int64(c.Producers), int64(c.Metrics), int64(c.Nodes), int64(c.Series), int64(s.MarkCount())}
}

// Reserve checks batches against the cardinality limits. It rejects the entries that would exceed a
// limit, and reserves capacity for the rest. For error messages, field(i) returns the name of batch
// i.
//
// The caller must call release after the commit. It passes false only if the commit certainly
// stored nothing.
func (l *Limiter) Reserve(state State, batches []*Batch, field func(i int) string) (release func(mayBeStored bool), err error) {
	var values uint64
	for i, b := range batches {
		n := b.ValueCount()
		if n > maxBatchValues {
			return nil, checkValueCount(n, field(i))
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
		case b.createsNewStream():
			upper[streamLimit]++
		}
	}
	if l.isFarBelowLimits(usage, upper) {
		l.reservedWorstCase = l.reservedWorstCase.plus(upper)
		return func(mayBeStored bool) {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.reservedWorstCase = l.reservedWorstCase.minus(upper)
			refund(mayBeStored)
		}, nil
	}
	r := perEntryLimitCheck{
		Limiter:                 l,
		storedState:             state,
		reservedByOtherRequests: l.reservedWorstCase.plus(l.reservedExact),
		createdNames:            make(map[string]bool),
		usageByTime:             make(map[int64]limitCounts),
	}
	for i, b := range batches {
		if err := r.checkBatch(b, field(i)); err != nil {
			l.reservedShares.remove(r.addedShares)
			refund(false)
			return nil, err
		}
	}
	l.reservedExact = l.reservedExact.plus(r.addedCardinality)
	return func(mayBeStored bool) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.reservedExact = l.reservedExact.minus(r.addedCardinality)
		l.reservedShares.remove(r.addedShares)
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

// checkValueCount returns an error if n values are more than one batch may hold.
func checkValueCount(n uint64, field string) error {
	if n <= maxBatchValues {
		return nil
	}
	return api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonRange, field+".entries", fmt.Sprint(maxBatchValues)),
		"%s.entries: %d values in one batch, at most %d are accepted", field, n, maxBatchValues)
}

// isFarBelowLimits reports whether a request can skip the lookup of each entry, because it fits
// even in the worst case. The argument upper is the most that the request can add. The caller holds
// mu.
func (l *Limiter) isFarBelowLimits(usage, upper limitCounts) bool {
	for k := range numLimitKinds {
		// Worst-case reservations may take only half of the free capacity. The other half is left
		// for requests that are checked entry by entry.
		if upper[k] > 0 && usage[k]+l.reservedExact[k]+2*(l.reservedWorstCase[k]+upper[k]) > l.limits[k] {
			return false
		}
	}
	return true
}

// SpareValues returns how many values very large points of metric streams may add in one log
// entry. They may use only the upper half of the token bucket, so they never delay other writes.
func (l *Limiter) SpareValues() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.refillValueRateTokens()
	return min(maxBatchValues/2, l.valueRateTokens-min(l.valueRateTokens, maxValueBurst/2))
}

// TakeValues counts n values towards the limit on their rate, for a write that does not pass them to Reserve.
func (l *Limiter) TakeValues(n uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.takeValueRateTokens(n)
}

// refillValueRateTokens adds the tokens for the time since the last call. The caller holds mu.
func (l *Limiter) refillValueRateTokens() {
	now := l.now()
	if d := now.Sub(l.lastRefillAt); d > 0 {
		// To avoid an overflow, count no more elapsed time than it takes to refill the token bucket
		// completely.
		ms := min(uint64(d.Milliseconds()), 1000*(maxValueBurst/maxValuesPerSecond)+1)
		l.valueRateTokens = min(maxValueBurst, l.valueRateTokens+ms*(maxValuesPerSecond/1000))
		l.lastRefillAt = l.lastRefillAt.Add(time.Duration(d.Milliseconds()) * time.Millisecond)
	}
}

// takeValueRateTokens takes n tokens from the token bucket that limits the rate of values. The
// caller holds mu.
func (l *Limiter) takeValueRateTokens(n uint64) error {
	l.refillValueRateTokens()
	if n <= l.valueRateTokens {
		l.valueRateTokens -= n
		return nil
	}
	d := api.Detail(reasonValueRate, "batches", fmt.Sprint(maxValuesPerSecond))
	d.RetryAfterMs = int64(min(10_000, (n-l.valueRateTokens)/(maxValuesPerSecond/1000)+1))
	return api.Error(connect.CodeResourceExhausted, d, "rate limit of %d values a second exceeded: a higher rate would overflow the cluster's value count within a few years", maxValuesPerSecond)
}

// DescribeProducerLimit returns the message for api.ReasonMaxProducers. noun is the caller's word for producers.
func DescribeProducerLimit(noun, limit string) string {
	return fmt.Sprintf("the cluster has reached its limit on %s (%s: %s); existing ones are still accepted", noun, api.ReasonMaxProducers, limit)
}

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

// perEntryLimitCheck checks one request against the cardinality limits, by looking up whether each
// entry's metric, node and series already exist. It is used only near a limit, under Limiter.mu.
type perEntryLimitCheck struct {
	*Limiter
	storedState             State
	reservedByOtherRequests limitCounts           // capacity that other requests have reserved
	usageByTime             map[int64]limitCounts // cache of the method usageAt, keyed by its argument
	// createdDataTimes has one list each for the metrics, nodes and series that this request
	// creates. A list holds the timestamps of their data, in ascending order.
	createdDataTimes [numLimitKinds][]int64
	// how many producers, metrics, nodes, series and streams this request has created so far
	addedCardinality limitCounts
	addedShares      []reservedItem
	// createdNames is the set of producers, metrics, nodes and series that this request creates.
	// Each name has a one-letter prefix for its kind, such as "m" for a metric.
	createdNames map[string]bool
}

// checkBatch applies all cardinality limits to a batch.
func (c *perEntryLimitCheck) checkBatch(b *Batch, field string) error {
	if err := c.checkProducer(b, field); err != nil {
		return err
	}
	if !b.createsNewStream() {
		b.filterDeltas(c.checkDelta)
		return nil
	}

	// The batch of a salvaged stream is not atomic. It may exceed the stream limit, because it
	// restores writes that the cluster has already acknowledged.
	header, _ := stream.Split(b.Checkpoints[0].Value)
	it := item{share.Streams, b.MetricName, share.Source{Sender: header.Sender}}
	if b.Atomic && !c.admit(streamLimit, c.usageNow(streamLimit), it) {
		rejection := c.limitRejection(streamLimit)
		b.RejectAll(rejection.Reason, rejection.Message)
		return nil
	}

	b.filterDeltas(c.checkDelta)
	if !b.Rejected() {
		c.addedCardinality[streamLimit]++
		c.addedShares = append(c.addedShares, c.reservedShares.add(it))
	}
	return nil
}

// admit reports whether an item fits under limit k, of which used is taken. If not, it remembers the
// item's name for the alarm.
func (c *perEntryLimitCheck) admit(k limitKind, used int64, it item) bool {
	if used < c.limits[k] {
		return true
	}

	sizes := c.reservedShares.sizes(c.storedState.Shares(), it)
	sizes.Name += int(c.reservedWorstCase[k]) // the names of these reservations are unknown
	if fitsReserve(c.limits[k], used, sizes) {
		return true
	}

	c.rejectedNames[k].add(it.name, c.now())
	return false
}

func (c *perEntryLimitCheck) limitRejection(k limitKind) *dmtv1.Refusal {
	return &dmtv1.Refusal{Reason: k.errorReason(), Message: fmt.Sprintf(
		"the cluster has reached its limit on %s (%s: %d); existing ones are still accepted", limitNames[k], k.errorReason(), c.limits[k])}
}

// checkProducer rejects a new producer at the limit.
func (c *perEntryLimitCheck) checkProducer(b *Batch, field string) error {
	id := b.Data.Producer
	if b.Stream || id.SharedByRequests() || c.storedState.KnowsProducer(id) || c.createdNames["p"+string(id[:])] {
		return nil
	}
	if c.usageNow(producerLimit) >= c.limits[producerLimit] {
		noun := "producers"
		if b.Atomic {
			noun = "callers and clients"
		} else {
			field += ".producer"
		}
		d := api.Detail(api.ReasonMaxProducers, field, fmt.Sprint(c.limits[producerLimit]))
		d.RetryAfterMs = 10_000
		return api.FieldError(connect.CodeResourceExhausted, d, "%s", DescribeProducerLimit(noun, d.Limit))
	}
	c.countTowardsLimit(producerLimit, "p"+string(id[:]))
	return nil
}

// checkDelta returns the reason for rejecting d, or nil.
func (c *perEntryLimitCheck) checkDelta(d *storage.Delta) *dmtv1.Refusal {
	metric, node, series := c.storedState.Knows(d.Metric, d.Node)
	if series {
		return nil
	}

	itemOf := func(k limitKind) item { return seriesItem(liveKinds[k], d.Metric, d.Node) }
	isNew := [numLimitKinds]bool{metricLimit: !metric, nodeLimit: !node, seriesLimit: true}
	keys := [numLimitKinds]string{metricLimit: "m" + d.Metric, nodeLimit: "n" + d.Node, seriesLimit: "s" + d.Metric + "\x00" + d.Node}
	for k := metricLimit; k <= seriesLimit; k++ {
		isNew[k] = isNew[k] && !c.createdNames[keys[k]]
		if isNew[k] && !c.admit(k, c.usageAt(d.Start)[k]+c.countCreatedLiveAt(k, d.Start), itemOf(k)) {
			return c.limitRejection(k)
		}
	}
	for k := metricLimit; k <= seriesLimit; k++ {
		if isNew[k] {
			c.countTowardsLimit(k, keys[k])
			c.addedShares = append(c.addedShares, c.reservedShares.add(itemOf(k)))
			at, _ := slices.BinarySearch(c.createdDataTimes[k], d.Start+1)
			c.createdDataTimes[k] = slices.Insert(c.createdDataTimes[k], at, d.Start)
		}
	}
	return nil
}

// usageNow returns how many producers or streams are stored or reserved.
func (c *perEntryLimitCheck) usageNow(k limitKind) int64 {
	return c.usageAt(window.MaxTime)[k] + c.addedCardinality[k]
}

// usageAt returns how much of each limit is taken at time t. It adds the reservations of other
// requests to the stored metrics, nodes and series that are live then.
func (c *perEntryLimitCheck) usageAt(t int64) limitCounts {
	usage, ok := c.usageByTime[t]
	if !ok {
		usage = usageAt(c.storedState, t).plus(c.reservedByOtherRequests)
		c.usageByTime[t] = usage
	}
	return usage
}

// countCreatedLiveAt counts the metrics, nodes or series that this request has created, as k
// selects. It omits those whose data is too old to be live at time t.
func (c *perEntryLimitCheck) countCreatedLiveAt(k limitKind, t int64) int64 {
	older, _ := slices.BinarySearch(c.createdDataTimes[k], storage.AliveFrom(t))
	return int64(len(c.createdDataTimes[k]) - older)
}

func (c *perEntryLimitCheck) countTowardsLimit(k limitKind, key string) {
	c.createdNames[key] = true
	c.addedCardinality[k]++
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

// Usage returns each limit with its current usage. A disabled limit is reported as 0.
func (l *Limiter) Usage(s State) []*dmtv1.Limit {
	usage := reportedUsage(s)
	list := make([]*dmtv1.Limit, numLimitKinds)
	for k := range numLimitKinds {
		list[k] = &dmtv1.Limit{Name: limitNames[k], Used: uint64(usage[k])}
		if l.limits[k] < noLimit {
			list[k].Limit = uint64(l.limits[k])
		}
	}
	return list
}

// extraEvictionDivisor makes each eviction free an extra hundredth of the stream limit. Freeing
// more makes evictions rarer, but drops checkpoints sooner.
const extraEvictionDivisor = 100

// CountNewStreams counts the new streams in batches that may evict other streams at the stream
// limit. A stream may do so only if its checkpoint records a sender. The result newestMs is the
// time of the newest point of the counted streams, in Unix milliseconds.
func CountNewStreams(batches []*Batch) (n int, newestMs int64) {
	for _, b := range batches {
		if !b.createsNewStream() {
			continue
		}
		if header, _ := stream.Split(b.Checkpoints[0].Value); header.Sender != 0 {
			n, newestMs = n+1, max(newestMs, header.LastMs)
		}
	}
	return n, newestMs
}

// ExcessStreams returns how many streams must be evicted to make room for n new streams. It returns
// 0 if they already fit.
func (l *Limiter) ExcessStreams(s State, n int) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	limit := l.limits[streamLimit]
	excess := int64(s.MarkCount()+n) + l.reservedWorstCase[streamLimit] + l.reservedExact[streamLimit] - limit
	if excess <= 0 {
		return 0
	}
	return int(excess + limit/extraEvictionDivisor)
}
