package assembly

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/pending"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func (c *fakeCluster) fold() *pending.List {
	list := new(pending.List)
	for _, record := range c.list {
		if err := list.Apply(record); err != nil {
			c.t.Fatal(err)
		}
	}
	return list
}

// loggingLeader follows the protocol of the receiver.
type loggingLeader struct {
	*Assembler
	cluster *fakeCluster
	hasBase bool
}

// elect returns a new leader that continues from the list.
func (c *fakeCluster) elect(now time.Time) *loggingLeader {
	l := &loggingLeader{Assembler: new(Assembler), cluster: c}
	if err := l.Restore(c.fold(), c, now); err != nil {
		c.t.Fatal(err)
	}
	return l
}

func (l *loggingLeader) sync() {
	if l.hasBase {
		l.cluster.list = append(l.cluster.list, l.TakeChanges()...)
	} else {
		l.cluster.list, l.hasBase = l.TakeBase(), true
	}
}

// The steps of a request, before each of which the leader may crash.
const (
	stepCommit = iota
	stepSync
	stepRespond
	noCrash
)

// finish commits and logs a batch, and reports whether the leader has lived to respond.
func (l *loggingLeader) finish(b *Batch, now time.Time, crashBefore int) bool {
	if crashBefore > stepCommit {
		l.cluster.commit(b, now)
		l.Finish(b, false)
	}
	if crashBefore > stepSync && b.NeedsLog {
		l.sync()
	}
	return crashBefore == noCrash
}

// Four shards carry short-lived targets, and never repeat an acknowledged request. Label sets appear in later scrapes,
// while their siblings are idle. The leader crashes at any step. Every value after a target's first scrape must be
// counted once, at the time of its scrape and with all edges, and the list must end empty.
func TestAssembler_LosesNoAcknowledgedSample(t *testing.T) {
	const seconds, numTargets, numSets, interval = 900, 8, 4, 15
	edges := []float64{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, math.Inf(1)}
	for seed := range uint64(testenv.Rounds(12, 300)) {
		random := rand.New(rand.NewPCG(seed, 0))
		c := &fakeCluster{t: t, checkpoints: make(map[[16]byte][]byte), countedAt: make(map[streamAndTime]uint64)}
		want := make(map[streamAndTime]uint64)

		// Generate the samples of each second and shard.
		var scraped [seconds][4][]Sample
		for target := range numTargets {
			start, numScrapes := random.IntN(400), 2+random.IntN(10)
			for set := range numSets {
				s := labelSet(set)
				s.Node, s.Stream.Sender.ID = fmt.Sprint(target), uint64(1+target)
				binary.BigEndian.PutUint64(s.Stream.Key[8:], uint64(target))
				s.Stream.LegacyKey = s.Stream.Key

				parts := []Sample{{Part: Sum}, {Part: Count, Edge: math.Inf(1)}}
				for _, le := range edges {
					parts = append(parts, Sample{Edge: le})
				}
				shardOf, born := random.Perm(len(parts)), min(set, 1)*random.IntN(numScrapes)
				for k := born; k <= numScrapes; k++ {
					second := start + k*interval
					at := noon.Add(time.Duration(second) * time.Second).UnixNano()
					if k < numScrapes && (k == born || set > 0 && random.IntN(2) == 0) {
						value := 0.5 + float64(random.IntN(2))
						for i := range parts {
							if parts[i].Part == Sum {
								parts[i].Value += value
							} else if value <= parts[i].Edge {
								parts[i].Value++
							}
						}
						if k > 0 {
							want[streamAndTime{s.Stream.Key, at}]++
						}
					}
					for i, p := range parts {
						p.Series, p.At, p.Stale = s, at, k == numScrapes
						q := &scraped[second][shardOf[i]%4]
						*q = append(*q, p)
					}
				}
			}
		}

		leader := c.elect(noon)
		var shards [4]shard
		for second := range seconds {
			now := noon.Add(time.Duration(second) * time.Second)
			finish := func(b *Batch) bool {
				for _, p := range b.Points {
					_, isKnown := want[streamAndTime{p.Stream.Key, p.At}]
					if isKnown && c.countedAt[streamAndTime{p.Stream.Key, p.At}] == 0 && len(p.Explicit.Counts) != len(edges) {
						t.Errorf("seed %d: a point at second %d has only the edges %v", seed, second, p.Explicit.Edges)
					}
				}

				crashBefore := noCrash
				if second < seconds-300 && random.IntN(25) == 0 {
					crashBefore = random.IntN(noCrash)
				}
				hasResponded := leader.finish(b, now, crashBefore)
				if !hasResponded {
					leader = c.elect(now)
				}
				leader.hasBase = leader.hasBase && random.IntN(30) > 0
				return hasResponded
			}

			for i := range shards {
				q := &shards[i]
				q.queue = append(q.queue, scraped[second][i]...)
				if second >= q.resumeAtSecond && finish(c.add(leader.Assembler, Input{Samples: slices.Clone(q.queue)}, now)) {
					q.queue, q.resumeAtSecond = nil, second+1+random.IntN(5)
				}
			}
			due := leader.Due(now)
			due.NeedsLog = true
			finish(due)
		}

		if !maps.Equal(c.countedAt, want) {
			t.Errorf("seed %d: counted %d values in %d scrapes, want one in each of %d", seed, c.counted, len(c.countedAt), len(want))
		}
		if left := c.fold().Histograms(); len(left) > 0 {
			t.Errorf("seed %d: %d histograms remain in the list, want none", seed, len(left))
		}
	}
}
