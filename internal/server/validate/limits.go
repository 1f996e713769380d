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
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Limits bound the cardinality of the cluster's state. 0 selects the default, and a
// negative number disables the limit. The leader enforces its own settings, so all
// members should have the same.
//
// At a limit, existing series continue. A sketch of a new metric, node or series is
// rejected and the rest of its batch is stored. A batch of a new producer or metric
// stream is rejected whole. A report of a new series is dropped: see ReserveReports.
type Limits struct {
	Producers int64 // entries of the deduplication table
	Metrics   int64 // metrics that are alive, see storage.Census
	Nodes     int64 // nodes that are alive
	Series    int64 // pairs of a metric and a node that are alive
	Streams   int64 // metric streams with a checkpoint
}

const (
	// DefaultMaxProducers take 442 MiB of memory, and 2 to 4 s of each flush. Each
	// client incarnation and each numbering caller is a producer for a week.
	DefaultMaxProducers = 1_000_000
	// DefaultMaxMetrics counts every combination of labels. One name may take four
	// fifths: a million series of ten pods a label set, twice over.
	DefaultMaxMetrics = 250_000
	// DefaultMaxNodes is the largest fleet that a cluster is designed for.
	DefaultMaxNodes = 1_000_000
	// DefaultMaxSeries is how many rows a bucket of the finest tier may have.
	DefaultMaxSeries = 5_000_000
	// DefaultMaxStreams holds a million live series, and their successors while all pods
	// are replaced without end markers. It bounds the index of checkpoints in memory, and
	// the checkpoints that a flush writes (BenchmarkMarked in storage).
	DefaultMaxStreams = 2_000_000
)

// A sketch of a few hundred bytes can claim 2^40 values, and a cluster can count
// 2^62 in its lifetime. A token bucket keeps clients from exhausting that: at
// valueRate it lasts eight years. The rate exceeds 100,000 sketches a second of
// 100,000 values each. valueBurst permits weighted backfills, and must hold the
// largest batch.
const (
	maxBatchValues uint64 = 16 * sketch.MaxCount // 2^44
	valueBurst     uint64 = 1 << 46
	valueRate      uint64 = 1 << 34 // per second
)

// kind identifies a limit.
type kind int

const (
	producerKind kind = iota
	metricKind
	nodeKind
	seriesKind
	streamKind
	kinds
)

// kindNames are also the labels of dmt_limit.
var kindNames = [kinds]string{"producers", "metrics", "nodes", "series", "streams"}

// reason returns the error reason. With a dash for the underscore, it is also the
// name of the flag.
func (k kind) reason() string { return "max_" + kindNames[k] }

// noLimit is unreachable, yet small enough that a few can be added without overflow.
const noLimit = math.MaxInt64 / 4

// counts holds a number for each kind.
type counts [kinds]int64

// Limiter enforces Limits. Concurrent requests cannot exceed them, because each
// reserves its additions until they appear in the state. It is safe for concurrent
// use.
type Limiter struct {
	limits counts
	now    func() time.Time

	mu          sync.Mutex // guards the fields below
	estimated   counts     // upper bounds reserved far from the limits
	exact       counts     // exact additions reserved near a limit
	refilled    time.Time  // last refill of valueTokens
	valueTokens uint64     // see valueRate

	reportsMu sync.Mutex // guards reported; never held together with mu
	reported  counts     // additions reserved by reports
}

// NewLimiter returns a Limiter with nothing reserved.
func NewLimiter(limits Limits) *Limiter {
	l := &Limiter{now: time.Now, valueTokens: valueBurst}
	l.refilled = l.now()
	for k, limit := range []struct{ set, standard int64 }{
		{limits.Producers, DefaultMaxProducers}, {limits.Metrics, DefaultMaxMetrics}, {limits.Nodes, DefaultMaxNodes},
		{limits.Series, DefaultMaxSeries}, {limits.Streams, DefaultMaxStreams},
	} {
		switch {
		case limit.set == 0:
			l.limits[k] = limit.standard
		case limit.set < 0:
			l.limits[k] = noLimit
		default:
			l.limits[k] = limit.set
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

// used returns the usage that status and alarms show. It leaves out the streams that would
// make room for new ones.
func used(s State) counts {
	c := usage(s, s.Census())
	c[streamKind] = int64(s.LiveStreams())
	return c
}

// usedAt returns the usage that data of time t are judged by. It never rises with t.
func usedAt(s State, t int64) counts { return usage(s, s.CensusAt(t)) }

func usage(s State, c storage.Census) counts {
	return counts{int64(c.Producers), int64(c.Metrics), int64(c.Nodes), int64(c.Series), int64(s.MarkCount())}
}

// Reserve reserves the additions of batches, and rejects their entries that would
// exceed a limit. field names batch i in errors. The caller must call release after
// the commit, with counted false if it certainly stored nothing.
func (l *Limiter) Reserve(state State, batches []*Batch, field func(i int) string) (release func(counted bool), err error) {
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
	if err := l.takeValues(values); err != nil {
		return nil, err
	}
	refund := func(counted bool) {
		if !counted {
			l.valueTokens = min(valueBurst, l.valueTokens+values)
		}
	}
	have := usedAt(state, oldestStart(batches))
	var upper counts
	for _, b := range batches {
		n := int64(len(b.Data.Deltas))
		upper = upper.plus(counts{metricKind: n, nodeKind: n, seriesKind: n})
		switch {
		case !b.Stream:
			upper[producerKind]++
		case b.startsStream():
			upper[streamKind]++
		}
	}
	if l.fits(have, upper) {
		l.estimated = l.estimated.plus(upper)
		return func(counted bool) {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.estimated = l.estimated.minus(upper)
			refund(counted)
		}, nil
	}
	r := exactCheck{state: state, limits: l.limits, reserved: l.estimated.plus(l.exact), seen: make(map[string]bool), usage: make(map[int64]counts)}
	for i, b := range batches {
		if err := r.checkBatch(b, field(i)); err != nil {
			refund(false)
			return nil, err
		}
	}
	l.exact = l.exact.plus(r.added)
	return func(counted bool) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.exact = l.exact.minus(r.added)
		refund(counted)
	}, nil
}

// oldestStart returns the time of the oldest delta, or window.MaxTime if there is none.
func oldestStart(batches []*Batch) int64 {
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

// fits reports whether additions of at most upper can skip the exact check. Half of
// the free capacity stays available for exact reservations. mu is held.
func (l *Limiter) fits(have, upper counts) bool {
	for k := range kinds {
		if upper[k] > 0 && have[k]+l.exact[k]+2*(l.estimated[k]+upper[k]) > l.limits[k] {
			return false
		}
	}
	return true
}

// takeValues takes n tokens from the bucket. mu is held.
func (l *Limiter) takeValues(n uint64) error {
	now := l.now()
	if d := now.Sub(l.refilled); d > 0 {
		// Cap the time at a full refill, to avoid overflow.
		ms := min(uint64(d.Milliseconds()), 1000*(valueBurst/valueRate)+1)
		l.valueTokens = min(valueBurst, l.valueTokens+ms*(valueRate/1000))
		l.refilled = l.refilled.Add(time.Duration(d.Milliseconds()) * time.Millisecond)
	}
	if n <= l.valueTokens {
		l.valueTokens -= n
		return nil
	}
	d := api.Detail(reasonValueRate, "batches", fmt.Sprint(valueRate))
	d.RetryAfterMs = int64(min(10_000, (n-l.valueTokens)/(valueRate/1000)+1))
	return api.Error(connect.CodeResourceExhausted, d, "more than %d values a second: all that a cluster can count would be used up in a few years", valueRate)
}

// ReasonMaxProducers is the reason for rejecting a new producer at the limit.
const ReasonMaxProducers = "max_producers"

const reasonValueRate = "max_value_rate"

func (t counts) plus(o counts) counts {
	for k := range t {
		t[k] += o[k]
	}
	return t
}

func (t counts) minus(o counts) counts {
	for k := range t {
		t[k] -= o[k]
	}
	return t
}

// exactCheck looks up every entry of one request. It is used near a limit.
type exactCheck struct {
	state    State
	limits   counts
	reserved counts           // by other requests
	usage    map[int64]counts // results of usedAt
	starts   [kinds][]int64   // data times of the added metrics, nodes and series, ascending
	added    counts           // added by this request
	seen     map[string]bool  // the items in added, by kind and name
}

// checkBatch applies all limits to b. A new metric stream at the limit rejects
// an atomic batch. Salvaged streams are not atomic, and may exceed that limit:
// they restore writes that the cluster has already acknowledged.
func (r *exactCheck) checkBatch(b *Batch, field string) error {
	if err := r.checkProducer(b, field); err != nil {
		return err
	}
	if b.Atomic && b.startsStream() && !r.hasRoom(streamKind) {
		refusal := r.atLimit(streamKind)
		b.RejectAll(refusal.Reason, refusal.Message)
		return nil
	}
	b.filter(r.checkDelta)
	if b.startsStream() && !b.Rejected() {
		r.added[streamKind]++
	}
	return nil
}

func (r *exactCheck) atLimit(k kind) *dmtv1.Refusal {
	return &dmtv1.Refusal{Reason: k.reason(), Message: fmt.Sprintf(
		"the cluster has as many %s as it may (%s: %d); those it has go on", kindNames[k], k.reason(), r.limits[k])}
}

// checkProducer rejects a new producer at the limit.
func (r *exactCheck) checkProducer(b *Batch, field string) error {
	id := b.Data.Producer
	if b.Stream || id.SharedByRequests() || r.state.KnowsProducer(id) || r.seen["p"+string(id[:])] {
		return nil
	}
	if !r.hasRoom(producerKind) {
		who := "producers"
		if b.Atomic {
			who = "callers and clients"
		} else {
			field += ".producer"
		}
		d := api.Detail(ReasonMaxProducers, field, fmt.Sprint(r.limits[producerKind]))
		d.RetryAfterMs = 10_000
		return api.Error(connect.CodeResourceExhausted, d,
			"%s: the cluster remembers as many %s as it may (%s: %d); those it knows go on", field, who, ReasonMaxProducers, r.limits[producerKind])
	}
	r.add(producerKind, "p"+string(id[:]))
	return nil
}

// checkDelta returns the reason for rejecting d, or nil.
func (r *exactCheck) checkDelta(d *storage.Delta) *dmtv1.Refusal {
	metric, node, series := r.state.Knows(d.Metric, d.Node)
	if name, labels, _ := strings.Cut(d.Metric, "{"); labels != "" && !metric && !r.seen["m"+d.Metric] {
		if limit := r.limits[metricKind] / 5 * alarmFifths; int64(r.state.LabelledAt(name, d.Start))+r.addedAt(metricKind, d.Start) >= limit && limit > 0 {
			return &dmtv1.Refusal{Reason: metricKind.reason(), Message: fmt.Sprintf(
				"the labels of %s make %d metrics, and the others of %d are kept for other names: is there a path or an id among them?", name, limit, r.limits[metricKind])}
		}
	}
	isNew := [kinds]bool{metricKind: !metric, nodeKind: !node, seriesKind: !series}
	keys := [kinds]string{metricKind: "m" + d.Metric, nodeKind: "n" + d.Node, seriesKind: "s" + d.Metric + "\x00" + d.Node}
	for k := metricKind; k <= seriesKind; k++ {
		isNew[k] = isNew[k] && !r.seen[keys[k]]
		if isNew[k] && !r.hasRoomAt(k, d.Start) {
			return r.atLimit(k)
		}
	}
	for k := metricKind; k <= seriesKind; k++ {
		if isNew[k] {
			r.add(k, keys[k])
			at, _ := slices.BinarySearch(r.starts[k], d.Start+1)
			r.starts[k] = slices.Insert(r.starts[k], at, d.Start)
		}
	}
	return nil
}

// hasRoom reports whether a producer or a stream can be added.
func (r *exactCheck) hasRoom(k kind) bool {
	return r.usedAt(window.MaxTime)[k]+r.added[k] < r.limits[k]
}

// hasRoomAt reports whether a metric, node or series with data of time t can be added.
func (r *exactCheck) hasRoomAt(k kind, t int64) bool {
	return r.usedAt(t)[k]+r.addedAt(k, t) < r.limits[k]
}

// usedAt returns what is stored or reserved by other requests, for data of time t.
func (r *exactCheck) usedAt(t int64) counts {
	have, ok := r.usage[t]
	if !ok {
		have = usedAt(r.state, t).plus(r.reserved)
		r.usage[t] = have
	}
	return have
}

// addedAt returns how many additions of this request compete with data of time t.
func (r *exactCheck) addedAt(k kind, t int64) int64 {
	older, _ := slices.BinarySearch(r.starts[k], storage.AliveFrom(t))
	return int64(len(r.starts[k]) - older)
}

func (r *exactCheck) add(k kind, key string) {
	r.seen[key] = true
	r.added[k]++
}

// IsLimit reports whether reason names a cardinality limit.
func IsLimit(reason string) bool {
	for k := range kinds {
		if reason == k.reason() {
			return true
		}
	}
	return false
}

// alarmFifths is the usage of a limit, in fifths, that raises an alarm. It also
// bounds the share of all metrics that the label sets of one name may take.
const alarmFifths = 4

// Alarms returns an alarm for each limit that is nearly reached.
func (l *Limiter) Alarms(s State) (list []raftfsm.Alarm) {
	for k, n := range used(s) {
		if limit := l.limits[k]; n >= limit-limit/5*(5-alarmFifths) {
			text := fmt.Sprintf("%d %s of at most %d: new ones are refused at the limit; see --max-%s of dmt serve", n, kindNames[k], limit, kindNames[k])
			if name, labelSets := s.MostLabelled(); kind(k) == metricKind && labelSets > 1 {
				text += fmt.Sprintf("; %d of them are %s with one or other label, which \"dmt delete %s\" takes out", labelSets, name, shell.Quote(name+"{*}"))
			}
			list = append(list, raftfsm.Alarm{Name: "limit", Text: text})
		}
	}
	return list
}

// Usage returns each limit with its current usage. A disabled limit is 0.
func (l *Limiter) Usage(s State) []*dmtv1.Limit {
	have := used(s)
	list := make([]*dmtv1.Limit, kinds)
	for k := range kinds {
		list[k] = &dmtv1.Limit{Name: kindNames[k], Used: uint64(have[k])}
		if l.limits[k] < noLimit {
			list[k].Limit = uint64(l.limits[k])
		}
	}
	return list
}
