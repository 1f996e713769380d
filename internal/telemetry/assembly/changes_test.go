package assembly

import (
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

// crashFixture runs one leader after another on the same replicated state.
type crashFixture struct {
	*fakeCluster
	leader *loggingLeader
	now    time.Time
	events [Events]uint64
	points string // since the last call of wantPoints
}

func newCrashFixture(t *testing.T) *crashFixture {
	f := &crashFixture{fakeCluster: &fakeCluster{t: t, checkpoints: make(map[stream.Key][]byte)}, now: noon}
	f.crash()
	return f
}

func (f *crashFixture) crash() { f.leader = f.elect(f.now) }

func (f *crashFixture) finish(b *Batch) {
	for e, n := range b.Events {
		f.events[e] += n
	}
	f.points += describe(b)
	f.leader.finish(b, f.now, noCrash)
}

// send acknowledges samples of scrape k, no earlier than its time.
func (f *crashFixture) send(s *Series, k int, text string) {
	if at := time.Unix(0, scrapeTime(k)); at.After(f.now) {
		f.now = at
	}
	f.finish(f.add(f.leader.Assembler, samples(s, k, text), f.now))
}

func (f *crashFixture) wait(d time.Duration) {
	for range d / time.Second {
		f.now = f.now.Add(time.Second)
		f.finish(f.leader.Due(f.now))
		f.leader.sync()
	}
}

func (f *crashFixture) wantCounted(want uint64) {
	f.t.Helper()
	f.wait(2 * partialScrapeTimeout)
	if f.counted != want {
		f.t.Errorf("counted %d values, want %d", f.counted, want)
	}
}

func (f *crashFixture) wantPoints(want string) {
	f.t.Helper()
	if f.points != want {
		f.t.Errorf("points = %q, want %q", f.points, want)
	}
	f.points = ""
}

// A label set appears in a young target's last scrape, and contains the values of its idle sibling. It is neither part
// of the first scrape nor a relabelling, although no later leader gets a sample of the sibling.
func TestRestore_CountsANewLabelSet(t *testing.T) {
	for _, isSiblingFirst := range []bool{false, true} {
		f := newCrashFixture(t)
		f.send(labelSet(0), 0, "1=1 inf=1")
		f.wait(quietPeriod)

		if isSiblingFirst {
			f.send(labelSet(0), 1, "1=1 inf=1")
		}
		f.send(labelSet(1), 1, "1=3 inf=3")
		if !isSiblingFirst {
			f.send(labelSet(0), 1, "1=1 inf=1")
		}

		for range 2 {
			f.crash()
			f.wait(time.Second)
		}
		f.wantCounted(3)
	}
}

// The target's first scrape has arrived only in part, so a label set of the second scrape may have old values.
func TestRestore_RemembersAPartialFirstScrape(t *testing.T) {
	f := newCrashFixture(t)
	f.send(labelSet(0), 0, "inf=1")
	f.wait(quietPeriod)
	f.send(labelSet(1), 1, "1=0 inf=3")
	f.send(labelSet(0), 1, "1=1 inf=1")
	f.crash()
	f.wantCounted(0)
}

// A label set of the target's first scrape has old values, although that scrape of it was discarded.
func TestRestore_RemembersADiscardedFirstScrape(t *testing.T) {
	f := newCrashFixture(t)
	f.send(labelSet(0), 0, "1=9 inf=9")
	f.send(labelSet(1), 0, "1=0.5 inf=3")
	f.wait(quietPeriod)
	f.send(labelSet(1), 1, "inf=3")
	f.crash()
	f.send(labelSet(1), 1, "1=1")
	f.wantCounted(0)
}

func TestRestore_RemembersConflicts(t *testing.T) {
	f := newCrashFixture(t)
	f.send(labelSet(0), 0, "1=9 inf=9")
	f.send(labelSet(0), 0, "1=5 inf=500")
	f.crash()
	f.wait(quietPeriod)
	f.wantPoints("0:[1][9 491]!")

	f.send(labelSet(0), 1, "1=5 inf=500")
	f.crash()
	f.wait(quietPeriod)
	f.wantPoints("1:[1][5 495]!")
}

func TestRestore_PrefersTheInfBucketToCount(t *testing.T) {
	f := newCrashFixture(t)
	f.send(labelSet(0), 0, "1=1 count=3")
	f.send(labelSet(0), 0, "inf=2")
	f.crash()
	f.wait(quietPeriod)
	f.wantPoints("0:[1][1 1]")
}

func TestRestore_KeepsTheStartTime(t *testing.T) {
	f := newCrashFixture(t)
	f.send(labelSet(0), 1, "1=3 inf=3")
	in := samples(labelSet(0), 1, "inf=3")
	in.Samples[0].Start = scrapeTime(0)
	f.finish(f.add(f.leader.Assembler, in, f.now))
	f.crash()
	f.wantCounted(3)
}

// The response to the last part of a final scrape is lost, and the next leader gets that part again.
func TestRestore_ReportsNoLossForARetriedPart(t *testing.T) {
	f := newCrashFixture(t)
	f.send(labelSet(0), 0, "1=0 inf=0")
	f.wait(quietPeriod)
	f.send(labelSet(0), 1, "inf=3")
	f.send(labelSet(0), 1, "1=3")
	if left := f.fold().Histograms(); len(left) > 0 {
		t.Errorf("the list has %+v after the scrape's last part, want nothing", left[0])
	}

	f.crash()
	f.send(labelSet(0), 1, "1=3")
	f.wantCounted(3)
	if n := f.events[Incomplete]; n > 0 {
		t.Errorf("%d scrapes are incomplete, want none", n)
	}
}

func TestAssembler_LogsASumOnlyIfItsNameHasBuckets(t *testing.T) {
	otherTarget, otherName := labelSet(0), labelSet(2)
	otherTarget.Stream.Sender.ID++
	otherTarget.Stream.Key[15]++
	otherName.Stream.Group++

	for _, c := range []struct {
		name      string
		series    *Series
		isNewTerm bool
		want      bool
	}{
		{"its checkpoint", labelSet(0), true, true},
		{"a sibling's checkpoint", labelSet(1), true, true},
		{"a sibling in memory", labelSet(1), false, true},
		{"the edges of its metric", otherTarget, true, true},
		{"a summary", otherName, false, false},
	} {
		f := newCrashFixture(t)
		f.send(labelSet(0), 0, "1=1 inf=1")
		if c.isNewTerm {
			f.wait(quietPeriod)
			f.crash()
		}
		if c.series == otherTarget {
			f.checkpoints[layout.Key(otherTarget.Metric)] = []byte{1}
		}

		in := samples(c.series, 1, "sum=1 count=1")
		stored, _ := f.leader.ReadStored(in, f) // the fake cannot fail
		if b := f.leader.Add(in, stored, f.now); b.NeedsLog != c.want || stored.HasHistograms != c.want {
			t.Errorf("%s: NeedsLog = %t, HasHistograms = %t, want %t", c.name, b.NeedsLog, stored.HasHistograms, c.want)
		}
	}
}

// The buckets of a new label set lag behind its _count for longer than the quiet period.
func TestAssembler_WaitsForTheFirstBucket(t *testing.T) {
	f := newCrashFixture(t)
	f.send(labelSet(0), 0, "1=0 inf=0")
	f.wait(quietPeriod)
	f.crash() // this leader knows of no +Inf bucket, which would show the lag too
	f.send(labelSet(1), 1, "count=3")
	f.wait(time.Minute)
	f.send(labelSet(1), 1, "1=3 inf=3")
	f.wantCounted(3)
}

// The buckets of one label set may never arrive, so it is no sign of a lagging shard.
func TestAssembler_DelaysNoHistogramForALoneCount(t *testing.T) {
	f := newCrashFixture(t)
	f.send(labelSet(0), 0, "1=0 inf=0")
	f.send(labelSet(1), 0, "count=3")
	f.wait(quietPeriod)
	f.wantPoints("0:[1][0 0]")
}

func TestAssembler_ReportsTheFirstWaitingScrape(t *testing.T) {
	f, other := newCrashFixture(t), labelSet(2)
	other.Replica++
	want := func(wantAt int64, wantReplica uint64) {
		t.Helper()
		if at, replica := f.leader.FirstWaitingScrape(stream.Source{Sender: other.Stream.Sender.ID}); at != wantAt || replica != wantReplica {
			t.Errorf("FirstWaitingScrape = %d, %d, want %d, %d", at, replica, wantAt, wantReplica)
		}
	}

	f.send(labelSet(0), 2, "inf=1")
	f.send(labelSet(1), 1, "inf=1")
	f.send(other, 0, "inf=1")
	want(scrapeTime(1), labelSet(1).Replica)

	f.wait(2 * quietPeriod)
	want(0, 0)
	f.wait(idleTimeout)
	if n := len(f.leader.firstHistogramsBySource); n > 0 {
		t.Errorf("%d first histograms have outlived their eviction", n)
	}
}

func TestAssembler_LogsNoGaugeHistogram(t *testing.T) {
	f := newCrashFixture(t)
	f.send(labelSet(0), 0, "inf=1")
	f.send(labelSet(0), 0, "gcount=1")
	f.wait(time.Second)
	f.crash()
	f.wait(partialScrapeTimeout)
	f.wantPoints("")
}
