package assembly

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

// fakeCluster simulates the replicated state, and applies points with a stream.Session.
type fakeCluster struct {
	t           *testing.T
	checkpoints map[stream.Key][]byte
	counted     uint64
	countedAt   map[streamAndTime]uint64 // recorded unless nil
	list        [][]byte                 // the pending list
}

type streamAndTime struct {
	key stream.Key
	at  int64
}

func (c *fakeCluster) record(key stream.Key, at int64, values uint64) {
	c.counted += values
	if c.countedAt != nil && values > 0 {
		c.countedAt[streamAndTime{key, at}] += values
	}
}

func (c *fakeCluster) Read(keys []stream.Key) (values [][]byte, _ error) {
	for _, k := range keys {
		values = append(values, c.checkpoints[k])
	}
	return values, nil
}

func (c *fakeCluster) StreamGroup(sender uint64, group uint32, limit int) (members []stream.Ref, _ int) {
	for k, checkpoint := range c.checkpoints {
		if h, _ := stream.Split(checkpoint); h.Sender == sender && h.Group == group {
			members = append(members, stream.Ref{Key: k, Sender: sender})
		}
	}
	slices.SortFunc(members, func(a, b stream.Ref) int { return slices.Compare(a.Key[:], b.Key[:]) })
	return members[:min(limit, len(members))], len(members)
}

func (c *fakeCluster) StreamFamily(uint64, int) ([]stream.Ref, int) { return nil, 0 }
func (c *fakeCluster) ForgottenMs() int64                           { return 0 }

func (c *fakeCluster) Has(key stream.Key) bool { return c.checkpoints[key] != nil }

func (c *fakeCluster) add(a *Assembler, in Input, now time.Time) *Batch {
	stored, err := a.ReadStored(in, c)
	if err != nil {
		c.t.Fatal(err)
	}
	return a.Add(in, stored, now)
}

func (c *fakeCluster) commit(b *Batch, now time.Time) {
	for _, p := range b.Points {
		session := stream.NewSession(c, now, b.LastSampleAt)
		st, err := session.Open(p.Stream, c.checkpoints[p.Stream.Key], p.Point)
		if err != nil {
			c.t.Fatal(err)
		}
		r, err := st.Next(p.Point)
		if err := cmp.Or(err, r.Invalid); err != nil {
			c.t.Fatal(err)
		}
		st.Accept(r)
		if r.NewValues != nil {
			c.record(p.Stream.Key, p.At, r.NewValues.Count())
		}
		if r.Confirmed != nil {
			c.record(p.Stream.Key, r.Confirmed.At, r.Confirmed.Values.Count())
		}
		change, err := st.Change()
		if err != nil {
			c.t.Fatal(err)
		}
		if change.Sender != nil {
			change.Writes = append(change.Writes, *change.Sender)
		}
		for _, w := range change.Writes {
			c.checkpoints[w.Key] = w.After
		}
	}
}

// shard simulates a remote write queue of Prometheus. It sends in order, but stalls at random.
type shard struct {
	queue          []Sample
	resumeAtSecond int // simulated second at which the shard sends again
}

// Two replicas with four shards each scrape a target whose label sets appear over time. Shards
// stall for several scrapes, requests are retried, commits fail with or without effect, and the
// leader changes. Every value after the first scrape must be counted once, and only from complete
// scrapes.
func TestAssembler_CountsEachValueOnceUnderFaults(t *testing.T) {
	const (
		seconds  = 900
		quiet    = 200 // seconds without faults at the beginning and at the end
		sets     = 6
		maxStall = 60 // in seconds
	)
	edges := []float64{1, 2, 3, 4, 5, math.Inf(1)}
	for seed := range uint64(16) {
		random := rand.New(rand.NewPCG(seed, 0))
		c := &fakeCluster{t: t, checkpoints: make(map[stream.Key][]byte)}
		leader := c.elect(noon)
		var shards [2][4]shard
		var counts [sets][6]float64
		var observed uint64
		born := [sets]int{0, 0, 20, 300, 450, 600}
		counts[0] = [6]float64{7, 7, 7, 7, 7, 7} // old values from before the first scrape
		for second := range seconds {
			now, faults := noon.Add(time.Duration(second)*time.Second), second > quiet && second < seconds-quiet
			if set := random.IntN(sets); second > born[set] && second < seconds-quiet {
				for i := random.IntN(len(edges)); i < len(edges); i++ {
					counts[set][i]++
				}
				observed++
			}
			commit := func(b *Batch) (isAcknowledged bool) {
				for _, p := range b.Points {
					if len(p.Explicit.Counts) != len(edges) {
						t.Errorf("seed %d: a point at second %d has only the edges %v", seed, second, p.Explicit.Edges)
					}
				}
				fails := faults && random.IntN(10) == 0
				if !fails || random.IntN(2) == 0 {
					c.commit(b, now)
				}
				leader.Finish(b, fails)
				if !fails && b.NeedsLog {
					leader.sync()
				}
				return !fails
			}
			for replica := range shards {
				for set := 0; second%15 == 7*replica && set < sets && born[set] <= second; set++ {
					s := labelSet(set)
					s.Replica += uint64(replica)
					for i, le := range edges {
						q := &shards[replica][(set+i)%4]
						q.queue = append(q.queue, Sample{Series: s, Edge: le, Value: counts[set][i], At: now.UnixNano()})
					}
				}
				for i := range shards[replica] {
					q := &shards[replica][i]
					if second < q.resumeAtSecond {
						continue
					}
					in := Input{Samples: slices.Clone(q.queue)}
					isAcknowledged := commit(c.add(leader.Assembler, in, now))
					// otherwise the response is an error or is lost, and the shard resends its queue
					if isAcknowledged && (!faults || random.IntN(5) > 0) {
						q.queue = nil
					}
					q.resumeAtSecond = second + 1 + random.IntN(5)
					if faults && random.IntN(100) == 0 {
						q.resumeAtSecond += random.IntN(maxStall)
					}
				}
			}
			commit(leader.Due(now))
			leader.sync()
			// a leader change, also during the first scrapes
			if faults && random.IntN(150) == 0 || second == int(seed) {
				leader = c.elect(now)
			}
		}
		if c.counted != observed {
			t.Errorf("seed %d: counted %d values, want %d", seed, c.counted, observed)
		}
	}
}

// A backlog of many times the memory limit is sent at full speed. Requests cut through histograms,
// and shards run ahead of each other as far as their queues allow. Every scrape must be committed
// with all its buckets, without waiting for a timeout.
func TestAssembler_BackpressureKeepsEveryScrape(t *testing.T) {
	const scrapes, samplesPerRequest, queueCapacity = 12, 37, 100
	for _, c := range []struct{ shards, targets, sets int }{{1, 30, 10}, {4, 30, 10}, {16, 300, 1}, {4, 1, 300}, {4, 100, 10}} {
		var backlog []Sample
		for k := range scrapes {
			for set := range c.targets * c.sets {
				s := labelSet(set)
				s.Stream.Sender.ID = uint64(1 + set/c.sets)
				backlog = append(backlog, samples(s, k, fmt.Sprintf("1=0 2=0 3=0 4=0 5=0 inf=%d sum=0 count=%[1]d", k)).Samples...)
			}
		}
		f, random := newFixture(t), rand.New(rand.NewPCG(1, 0))
		f.MaxBytes = 1 << 20
		shardOf, queues := random.Perm(len(backlog)/scrapes), make([][]Sample, c.shards)
		committed, lastProgressAt := make(map[string]bool), noon
		commit := func(b *Batch) {
			for _, p := range b.Points {
				if len(p.Explicit.Edges) == 5 && p.Explicit.Sum != nil {
					committed[fmt.Sprint(p.Metric, p.At)], lastProgressAt = true, f.now
				}
			}
			f.commit(b)
			if b.SizeBytes > f.MaxBytes+4<<10 {
				t.Fatalf("%+v: %d bytes, want about %d at most", c, b.SizeBytes, f.MaxBytes)
			}
		}
		read, refusals := 0, 0
		for len(committed) < scrapes*c.targets*c.sets {
			for range 200 {
				for ; read < len(backlog); read++ {
					q := &queues[shardOf[read%len(shardOf)]%c.shards]
					if len(*q) == queueCapacity {
						break // Prometheus stops reading while any queue is full
					}
					*q = append(*q, backlog[read])
				}
				q := &queues[random.IntN(c.shards)]
				request := (*q)[:min(len(*q), samplesPerRequest)]
				b := f.Add(Input{Samples: request}, Stored{}, f.now)
				commit(b)
				if b.HasBacklog {
					refusals++
				} else {
					*q = (*q)[len(request):]
				}
			}
			f.now = f.now.Add(time.Second)
			commit(f.Due(f.now))
			if f.now.Sub(lastProgressAt) > 3*quietPeriod {
				t.Fatalf("%+v: no progress after %d of %d scrapes; events %v", c, len(committed), scrapes*c.targets*c.sets, f.counts)
			}
		}
		if refusals == 0 {
			t.Errorf("%+v: no request was refused, so the memory limit is too high for this test", c)
		}
	}
}

// A dropped label leaves two series with equal labels, whose samples arrive in random order. After
// the smaller one has ended, the larger one counts again. Old totals must never be counted.
func TestAssembler_NeverCountsAMixture(t *testing.T) {
	const scrapes, conflicting, growth = 40, 20, 10
	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 0))
		c := &fakeCluster{t: t, checkpoints: make(map[stream.Key][]byte)}
		a := new(Assembler)
		for k := range scrapes {
			now := time.Unix(0, scrapeTime(k))
			commit := func(b *Batch) {
				c.commit(b, now)
				a.Finish(b, false)
			}
			text := fmt.Sprintf("1=100 2=%d inf=%[1]d", 5000+growth*k)
			if k < conflicting {
				text += fmt.Sprintf(" 1=%d 2=%[1]d inf=%[1]d", 600+k)
			}
			all := samples(labelSet(0), k, text).Samples
			for _, i := range random.Perm(len(all)) {
				in := Input{Samples: all[i : i+1]}
				commit(c.add(a, in, now))
				if k > 0 && k < conflicting && random.IntN(40) == 0 {
					a = new(Assembler)
				}
			}
			commit(a.Due(now.Add(quietPeriod)))
		}
		if least, most := uint64(10*growth), uint64(scrapes*growth); c.counted < least || c.counted > most {
			t.Errorf("seed %d: counted %d values, want %d to %d", seed, c.counted, least, most)
		}
	}
}
