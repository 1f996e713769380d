package receiver

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// modelSeries is a histogram of a simulated target. Its times are seconds of the simulation.
type modelSeries struct {
	name, node string
	set        int // its label, and the bucket of its values
	bornAt     int
	initial    uint64 // values at bornAt
	perSecond  uint64

	mayLoseFirstPoint bool
	targetScrapes     [2][]int // by replica; the last one fails
}

func (m *modelSeries) countAt(second int) uint64 {
	if second < m.bornAt {
		return 0
	}
	return m.initial + uint64(second-m.bornAt)*m.perSecond
}

// bounds returns the range of the correct counts. They differ by the replicas of the baseline and of the last point.
func (m *modelSeries) bounds() (least, most uint64) {
	var first, appeared, last [2]uint64
	for replica, scrapes := range m.targetScrapes {
		first[replica] = m.countAt(scrapes[0])
		last[replica] = m.countAt(scrapes[len(scrapes)-2])

		appeared[replica] = first[replica]
		if m.mayLoseFirstPoint {
			i, _ := slices.BinarySearch(scrapes, m.bornAt)
			appeared[replica] = m.countAt(scrapes[i])
		}
	}

	least = min(last[0], last[1])
	return least - min(least, max(appeared[0], appeared[1])), max(last[0], last[1]) - min(first[0], first[1])
}

// encode returns the remote write series of one scrape.
func (m *modelSeries) encode(replica int, at time.Time, count uint64, isStale bool) [][]byte {
	labels := []string{"instance", m.node, "set", fmt.Sprint(m.set), "__replica__", fmt.Sprint(replica)}
	h := &dto.Histogram{SampleCount: &count, SampleSum: new(float64(count) * 0.75 * float64(int(1)<<m.set))}

	if m.name == "nat" {
		series := writetest.Labels(append(labels, "__name__", m.name)...)
		if isStale {
			return [][]byte{writetest.Sample(series, at, math.Float64frombits(0x7ff0000000000002))}
		}
		h.PositiveSpan = []*dto.BucketSpan{{Offset: new(int32(m.set)), Length: new(uint32(1))}}
		h.PositiveDelta = []int64{int64(count)}
		return [][]byte{writetest.Histogram(series, at, h)}
	}

	for set := range 2 {
		h.Bucket = append(h.Bucket, &dto.Bucket{UpperBound: new(float64(set + 1)), CumulativeCount: new(uint64(0))})
		if set >= m.set {
			h.Bucket[set].CumulativeCount = &count
		}
	}
	if isStale {
		return writetest.StaleClassic(m.name, at, h, labels...)
	}
	return writetest.Classic(m.name, at, h, labels...)
}

// generateTarget returns the series of a short-lived process. Its first scrapes have old values of lat and nat.
// Further label sets, and the name later, appear at any time.
func generateTarget(random *rand.Rand, node string, interval int, changesLeader bool) (all []*modelSeries) {
	start := random.IntN(200)
	end := start + 2*interval + random.IntN(300)
	var scrapes [2][]int
	for replica := range scrapes {
		for second := start + random.IntN(interval); second < end+interval; second += interval {
			scrapes[replica] = append(scrapes[replica], second)
		}
	}

	for i, name := range []string{"lat", "lat", "lat", "nat", "nat", "nat", "later"} {
		m := &modelSeries{name: name, node: node, set: i % 3, targetScrapes: scrapes}
		m.bornAt = start
		m.initial = 1 + random.Uint64N(300)
		m.perSecond = random.Uint64N(3)
		if name == "later" || m.set > 0 && random.IntN(4) > 0 {
			m.bornAt += random.IntN(end - start)
			m.initial = 1
		}

		// These are the exceptions in docs/counts.md.
		m.mayLoseFirstPoint = name == "later" || changesLeader && m.bornAt < start+3*60
		all = append(all, m)
	}
	return all
}

type modelRequest struct {
	sentAt time.Duration
	series [][]byte
}

// generateRequests simulates one Prometheus replica with up to three shards. It has an outage until
// the given second, and then sends its backlog. Its shards stay within two minutes of scrapes.
func generateRequests(random *rand.Rand, all []*modelSeries, replica int, epoch time.Time, outageEnd int) (requests []modelRequest) {
	type sample struct {
		second, shard int
		series        []byte
	}
	queues := make([][]sample, 1+random.IntN(3))

	var wal []sample
	for _, m := range all {
		scrapes, shards := m.targetScrapes[replica], random.Perm(6)
		for i, second := range scrapes {
			isStale := i == len(scrapes)-1
			if second < m.bornAt || isStale && scrapes[i-1] < m.bornAt {
				continue
			}
			at := epoch.Add(time.Duration(second)*time.Second + time.Duration(replica)*100*time.Millisecond)
			for k, series := range m.encode(replica, at, m.countAt(second), isStale) {
				wal = append(wal, sample{second, shards[k] % len(queues), series})
			}
		}
	}
	slices.SortStableFunc(wal, func(a, b sample) int { return cmp.Compare(a.second, b.second) })

	outageStart := random.IntN(4) / 3 * random.IntN(outageEnd+1)
	for now, unsent := time.Duration(0), len(wal); unsent > 0; now += time.Millisecond << random.IntN(13) {
		second := int(now / time.Second)
		if outageStart <= second && second < outageEnd {
			continue
		}

		readUntil := second
		for _, q := range append(slices.Clone(queues), wal) {
			if len(q) > 0 {
				readUntil = min(readUntil, q[0].second+119)
			}
		}
		for ; len(wal) > 0 && wal[0].second <= readUntil; wal = wal[1:] {
			queues[wal[0].shard] = append(queues[wal[0].shard], wal[0])
		}

		q := &queues[random.IntN(len(queues))]
		r := modelRequest{sentAt: now}
		for n := 20 + random.IntN(300); n > 0 && len(*q) > 0; n-- {
			r.series, *q = append(r.series, (*q)[0].series), (*q)[1:]
			unsent--
		}
		if len(r.series) > 0 {
			requests = append(requests, r)
		}
	}
	return requests
}

// A pair of Prometheus replicas scrapes short-lived targets. Each sends live or after an outage, and their backlogs may
// overtake each other. With odd seeds, the leader is killed too. Each series must count all values from a first scrape
// of its target up to a last one, and no others.
func TestReplicas_CountEachValueOnceAfterBacklogs(t *testing.T) {
	for seed := range uint64(testenv.Rounds(4, 200)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runReplicaModel(t, seed) })
		})
	}
}

func runReplicaModel(t *testing.T, seed uint64) {
	s := &restartingServer{t: t, dir: t.TempDir()}
	s.restart()

	random := rand.New(rand.NewPCG(seed, 0))
	interval := 15 << random.IntN(3)
	changesLeader := seed%2 == 1
	var all []*modelSeries
	for target := range 12 {
		all = append(all, generateTarget(random, fmt.Sprint("t", target), interval, changesLeader)...)
	}

	epoch := time.Now().Truncate(time.Second)
	var requests []modelRequest
	for replica := range 2 {
		outageEnd := 700
		if seed%4 == 3 {
			outageEnd = random.IntN(2) * random.IntN(700)
		}
		requests = append(requests, generateRequests(random, all, replica, epoch, outageEnd)...)
	}
	slices.SortStableFunc(requests, func(a, b modelRequest) int { return cmp.Compare(a.sentAt, b.sentAt) })

	for _, r := range requests {
		synctest.Sleep(time.Until(epoch.Add(r.sentAt)))
		s.send(r.series)
		if changesLeader && random.IntN(40) == 0 {
			s.restart()
		}
	}
	time.Sleep(3 * time.Minute)

	for _, m := range all {
		q := window.Query{Metric: window.Metric(fmt.Sprintf(`%s{set="%d"}`, m.name, m.set)), Nodes: []string{m.node}}
		a, err := s.Node.Query(t.Context(), q)
		if least, most := m.bounds(); err != nil && !errors.Is(err, window.ErrUnknownMetric) || a.Count() < least || a.Count() > most {
			t.Errorf("Query(%s, %s) = %d values, %v, want %d to %d of %+v", q.Metric, m.node, a.Count(), err, least, most, *m)
		}
	}
}
