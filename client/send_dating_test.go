package client

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// datingTest runs clients with a wrong clock against a cluster that checks times like a real one.
type datingTest struct {
	*testing.T
	*spoolFixture
	client *Client
	clock  *wallClock
	want   map[int64]uint64 // values by their true bucket
}

func runDatingTest(t *testing.T, name string, voters int, body func(*datingTest)) {
	t.Run(fmt.Sprintf("%s, %d voters", name, voters), func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			time.Sleep(time.Until(time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)))
			d := &datingTest{T: t, spoolFixture: newSpoolFixture(t), want: make(map[int64]uint64)}
			f := d.f
			f.agreesOnTime = voters >= 3
			newest := func(now time.Time) int64 { return now.Add(window.MaxFuture).Unix() }
			isTooNew := func(e *dmtv1.Entry) bool {
				return e.GetStart() > max(newest(time.Now().Add(-f.clockLag)), newest(f.logFloor))
			}

			isTooOld := func(unix int64) bool { return unix < time.Now().AddDate(-2, 0, 0).Unix() }

			f.admitEntry = func(e *dmtv1.Entry) string {
				if isTooNew(e) || isTooOld(e.GetStart()) {
					return api.ReasonRange
				}
				return ""
			}
			f.checkRequest = func(r *dmtv1.IngestRequest) error {
				senderClock := time.UnixMilli(r.GetClock().GetSentMs() + r.GetClock().GetCorrectionMs())
				for _, e := range r.GetBatches()[0].GetEntries() {
					if isTooNew(e) && e.GetStart() <= newest(senderClock) || isTooOld(e.GetStart()) && isTooOld(senderClock.Unix()) {
						return api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonClocksDiffer}, "wait")
					}
				}
				return nil
			}

			body(d)
			d.setOutage(false)
			mustClose(t, d.client)
			checkBuckets(t, f, d.want)
		})
	})
}

// boot starts a client whose clock is wrong by the given time. It kills the previous one.
func (d *datingTest) boot(wrongBy time.Duration) {
	if d.client != nil {
		if err := d.client.Sync(d.Context()); err != nil {
			d.Fatal(err)
		}
		clienthook.Of(d.client).Kill()
	}

	o := Options{HTTPClient: d.w, Logger: slog.New(slog.DiscardHandler)}
	c, err := New([]string{"a:1"}, o)
	if err != nil {
		d.Fatal(err)
	}
	d.client, d.clock = c, injectWallClock(c)
	d.clock.offset.Store(int64(wrongBy))
	c.sender.nodeClock.steps.last = c.sender.readClocks()
	if err := c.sender.openSpool(d.dir, false); err != nil {
		d.Fatal(err)
	}
}

// record adds a value in each of three buckets, and lets the client try to send them.
func (d *datingTest) record() {
	for range 3 {
		time.Sleep(3 * time.Second)
		d.client.Recorder("n", RecorderOptions{}).AddInt("m", 1)
		d.want[bucketStartOf(time.Now())]++
		time.Sleep(7 * time.Second)
	}
	time.Sleep(time.Minute)
}

// setClock makes the client's clock wrong by the given time, and waits until the ticker has noticed that.
func (d *datingTest) setClock(wrongBy time.Duration) {
	synctest.Wait()
	d.clock.offset.Store(int64(wrongBy))
	time.Sleep(20 * time.Second)
}

func (d *datingTest) setOutage(isDown bool) {
	d.w.setFaults(func(string, string) fault { return map[bool]fault{true: lostRequest, false: noFault}[isDown] })
}

// flushAndAcceptAnyTimes ends any outage, and expects no loss. It is for values whose true time cannot be known.
func (d *datingTest) flushAndAcceptAnyTimes() {
	d.setOutage(false)
	time.Sleep(time.Minute)
	if err := d.client.Flush(d.Context()); err != nil {
		d.Errorf("Flush = %v, want nil", err)
	}

	clear(d.want)
	for r, s := range d.f.rows {
		d.want[r.start] += s.Count()
	}
}

func (d *datingTest) setClusterLag(lag time.Duration) {
	d.f.mu.Lock()
	defer d.f.mu.Unlock()
	d.f.clockLag = lag
}

// Each value without a timestamp must end in the bucket in which it was really recorded.
func TestDating_ValuesLandInTheirTrueBuckets(t *testing.T) {
	const year = 365 * 24 * time.Hour

	for _, wrongBy := range []time.Duration{-25 * year, -time.Hour, -20 * time.Second, 20 * time.Second, time.Hour, year} {
		runDatingTest(t, fmt.Sprint("always wrong by ", wrongBy), 3, func(d *datingTest) {
			d.boot(wrongBy)
			d.record()
			d.setOutage(true)
			d.record()
		})
		runDatingTest(t, fmt.Sprint("restart with a backlog, wrong by ", wrongBy), 3, func(d *datingTest) {
			d.boot(wrongBy)
			d.record()
			d.setOutage(true)
			d.record()
			d.boot(wrongBy)
		})
		runDatingTest(t, fmt.Sprint("set wrong by ", wrongBy), 3, func(d *datingTest) {
			d.boot(0)
			d.record()
			d.setClock(wrongBy)
			d.record()
		})
		runDatingTest(t, fmt.Sprint("set wrong before the first contact by ", wrongBy), 3, func(d *datingTest) {
			d.setOutage(true)
			d.boot(0)
			d.record()
			d.setClock(wrongBy)
			d.record()
		})
		runDatingTest(t, fmt.Sprint("set ahead in an outage, and then wrong by ", wrongBy), 3, func(d *datingTest) {
			d.setOutage(true)
			d.boot(0)
			d.record()
			d.setClock(2 * time.Hour)
			d.record()
			d.setClock(wrongBy)
			d.record()
		})
		runDatingTest(t, fmt.Sprint("corrected from ", wrongBy), 3, func(d *datingTest) {
			d.boot(wrongBy)
			d.record()
			d.setClock(0)
			d.record()
		})
	}

	for _, voters := range []int{1, 3} {
		for _, wrongBy := range []time.Duration{-25 * year, -time.Hour, time.Hour, year} {
			runDatingTest(t, fmt.Sprint("corrected before the first contact from ", wrongBy), voters, func(d *datingTest) {
				d.setOutage(true)
				d.boot(wrongBy)
				d.record()

				// To the client, a late but possible time is that of a virtual machine before a pause. So the values keep it.
				if wrongBy == -time.Hour {
					trueBuckets := maps.Clone(d.want)
					clear(d.want)
					for start, n := range trueBuckets {
						d.want[start-3600] = n
					}
				}
				d.setClock(0)
				d.record()
			})
			runDatingTest(t, fmt.Sprint("set and reset before the first contact by ", wrongBy), voters, func(d *datingTest) {
				d.setOutage(true)
				d.boot(0)
				d.record()
				d.setClock(wrongBy)
				d.record()
				d.setClock(0)
			})
			runDatingTest(t, fmt.Sprint("corrected together with the cluster from ", wrongBy), voters, func(d *datingTest) {
				d.setClusterLag(-wrongBy)
				d.boot(wrongBy)
				d.client.Recorder("n", RecorderOptions{})
				time.Sleep(5 * time.Second)
				d.setClusterLag(0)
				d.setClock(0)
				d.record()
			})
			runDatingTest(t, fmt.Sprint("set and reset in an outage by ", wrongBy), voters, func(d *datingTest) {
				d.boot(0)
				d.record()
				d.setOutage(true)
				d.setClock(wrongBy)
				d.record()
				d.setClock(0)
				d.record()
			})
			runDatingTest(t, fmt.Sprint("reboot with a right backlog, wrong by ", wrongBy), voters, func(d *datingTest) {
				d.setOutage(true)
				d.boot(0)
				d.record()
				d.boot(wrongBy)
			})
		}

		runDatingTest(t, "corrected before the first flush", voters, func(d *datingTest) {
			d.boot(-25 * year)
			d.client.Recorder("n", RecorderOptions{}).AddInt("m", 1)
			d.want[bucketStartOf(time.Now())]++
			time.Sleep(3 * time.Second)
			d.setClock(0)
		})
		runDatingTest(t, "the cluster boots late", voters, func(d *datingTest) {
			d.boot(0)
			d.record()
			d.setClusterLag(3 * time.Hour)
			d.record()
			d.record()
			d.setClusterLag(0)
		})
	}

	for _, wrongBy := range []time.Duration{-25 * year, year} {
		runDatingTest(t, fmt.Sprint("corrected while its batches wait from ", wrongBy), 1, func(d *datingTest) {
			d.boot(wrongBy)
			d.record()
			d.setClock(0)
		})
		runDatingTest(t, fmt.Sprint("set wrong and back by ", wrongBy), 1, func(d *datingTest) {
			d.boot(0)
			d.record()
			d.setClock(wrongBy)
			d.record()
			d.setClock(0)
		})
	}
	for _, wrongBy := range []time.Duration{-25 * year, time.Hour} {
		runDatingTest(t, fmt.Sprint("restarted in an outage, wrong by ", wrongBy), 3, func(d *datingTest) {
			d.setOutage(true)
			d.boot(wrongBy)
			d.record()
			d.boot(wrongBy)
		})
	}
	runDatingTest(t, "ahead until the third voter returns", 1, func(d *datingTest) {
		d.boot(time.Hour)
		d.record()
		d.f.mu.Lock()
		defer d.f.mu.Unlock()
		d.f.agreesOnTime = true
	})
}

func TestDating_AResponseFromBeforeAFreezeIsNoSample(t *testing.T) {
	runDatingTest(t, "an hour", 3, func(d *datingTest) {
		d.boot(0)
		d.record()
		rec := d.client.Recorder("n", RecorderOptions{})
		try := d.client.sender.withClockCheck(nil, new(dmtv1.IngestRequest), func(context.Context, *member) (*dmtv1.IngestResponse, error) {
			res := &dmtv1.IngestResponse{ClockMs: time.Now().UnixMilli(), ClockAgreed: new(true)}
			d.setClusterLag(-time.Hour)
			d.clock.freeze(time.Hour)
			rec.AddInt("m", 1)
			d.want[d.clock.bucketStart()]++
			return res, nil
		})
		if _, err := try(d.Context(), nil); err != nil {
			d.Fatal(err)
		}
	})
}

// One value that is too new must make the batch wait, although its other values would be accepted.
func TestDating_ALongBacklogWaitsWhole(t *testing.T) {
	runDatingTest(t, "an hour ahead", 1, func(d *datingTest) {
		d.setOutage(true)
		d.boot(time.Hour)
		d.record()
		time.Sleep(2 * time.Hour)
		d.record()
		d.setOutage(false)
		time.Sleep(time.Minute)
		d.setClock(0)
	})
}

// The time between the two processes is unknown, so values with an impossible time move to just before the restart.
// The others stay.
func TestDating_SpoolWithImpossibleTimes(t *testing.T) {
	for _, wrongBy := range []time.Duration{24 * time.Hour, -25 * 365 * 24 * time.Hour} {
		for _, isDown := range []bool{false, true} {
			runDatingTest(t, fmt.Sprint("wrong by ", wrongBy, ", outage ", isDown), 1, func(d *datingTest) {
				d.boot(0)
				d.record()
				d.setOutage(isDown)
				for range 4 {
					d.record() // the later buckets wait for a free batch
				}
				want := maps.Clone(d.want)

				d.setClock(wrongBy)
				d.record()
				d.boot(0)
				d.setOutage(false)
				flush(d, d.client)

				now := bucketStartOf(time.Now())
				moved := 0
				for r := range d.f.rows {
					if r.start >= now-100 && r.start <= now {
						want[r.start] = 1
						moved++
					}
				}
				if moved != 3 {
					d.Errorf("%d buckets in the last 100 s, want 3", moved)
				}
				d.want = want
			})
		}
	}
}

// After a power cut, a node and its cluster can start with the same early time. Only the log clock shows that the
// times in the spool are possible.
func TestDating_SpoolOutlastsAClusterThatIsBehindToo(t *testing.T) {
	for _, voters := range []int{1, 3} {
		for _, wrongBy := range []time.Duration{-time.Hour, -25 * 365 * 24 * time.Hour} {
			runDatingTest(t, fmt.Sprint("wrong by ", wrongBy), voters, func(d *datingTest) {
				d.boot(0)
				d.record()
				d.setOutage(true)
				d.f.mu.Lock()
				d.f.logFloor = time.Now()
				d.f.mu.Unlock()
				for range 12 {
					d.record() // the last buckets are too new for the log clock
				}

				d.setClusterLag(-wrongBy)
				d.boot(wrongBy)
				d.setOutage(false)
				time.Sleep(time.Minute)

				d.setClusterLag(0)
				d.setClock(0)
			})
		}
	}
}

// A batch that is built after an outage is much younger than its values. Timestamps that the wrong clock has not
// provided stay.
func TestDating_SpooledBatchWithImpossibleTimes(t *testing.T) {
	for _, wrongBy := range []time.Duration{24 * time.Hour, -25 * 365 * 24 * time.Hour} {
		runDatingTest(t, fmt.Sprint("wrong by ", wrongBy), 1, func(d *datingTest) {
			d.setOutage(true)
			d.boot(wrongBy)
			stamp := time.Now().Add(-time.Hour)
			d.client.Recorder("n", RecorderOptions{}).AddIntAt("m", stamp, 1)
			d.record()
			d.setOutage(false)
			time.Sleep(time.Minute)
			d.boot(0)
			flush(d, d.client)

			d.want = map[int64]uint64{bucketStartOf(stamp): 1}
			for r := range d.f.rows {
				if age := time.Since(time.Unix(r.start, 0)); age >= 0 && age < 3*time.Minute {
					d.want[r.start] = 1
				}
			}
			if len(d.want) != 4 {
				d.Errorf("buckets = %v, want the timestamp and 3 of the last minutes", d.want)
			}
		})
	}
}

// The step is larger than the clock's error, but no freeze begins before the first release.
func TestDating_AStepFromAnImpossibleTimeIsACorrection(t *testing.T) {
	runDatingTest(t, "too far", 1, func(d *datingTest) {
		d.boot(0)
		d.record()
		d.setOutage(true)
		d.setClock(-25 * 365 * 24 * time.Hour)
		d.record()
		d.setClock(time.Minute)
		d.setClock(0)

		d.flushAndAcceptAnyTimes()
		if n := d.f.valueCount("m"); n != 6 {
			d.Errorf("the cluster has %d values, want 6", n)
		}
	})
}

// The values pass through processes whose clocks have different errors, and a single voter can correct none.
func TestDating_SpoolOutlastsSeveralWrongClocks(t *testing.T) {
	const year = 365 * 24 * time.Hour
	run := func(name string, values uint64, body func(*datingTest)) {
		runDatingTest(t, name, 1, func(d *datingTest) {
			d.setOutage(true)
			body(d)
			d.boot(0)
			d.flushAndAcceptAnyTimes()
			if n := d.f.valueCount("m"); n != values {
				d.Errorf("the cluster has %d values, want %d", n, values)
			}
		})
	}

	run("two early clocks", 6, func(d *datingTest) {
		d.boot(-25 * year)
		d.record()
		d.boot(-10 * year)
		d.record()
	})
	run("a later process builds the batch", 6, func(d *datingTest) {
		d.boot(-25 * year)
		d.record()
		d.boot(5 * time.Minute)
		d.record()
		d.setOutage(false)
		time.Sleep(time.Minute)
	})
	run("a later process builds the batch of future values", 3, func(d *datingTest) {
		d.boot(year)
		d.record()
		d.boot(time.Hour)
		d.setOutage(false)
		time.Sleep(time.Minute)
	})
	run("a full disk stores the step in a mark", 3, func(d *datingTest) {
		d.boot(time.Hour)
		d.record()
		makeRoom := d.failRewrites(d.T, syscall.ENOSPC)
		requireRewrite(d.client)
		d.setClock(-25 * year)
		d.setOutage(false)
		time.Sleep(time.Minute)

		clienthook.Of(d.client).Kill()
		d.client = nil
		makeRoom()
	})
}

// Seeds decide when the clock is set, the cluster is away, the disk is full, and the process is killed. The times may
// then be wrong, but each value that has reached the spool must count once.
func TestDating_NoSequenceOfStepsLosesAValue(t *testing.T) {
	const year = 365 * 24 * time.Hour
	clockErrors := []time.Duration{-25 * year, -time.Hour, 0, 5 * time.Minute, time.Hour, year}

	first := testenv.Seed(t)
	for i := range uint64(testenv.Rounds(20, 400)) {
		runDatingTest(t, fmt.Sprint("seed ", first+i), 1+2*int(i%2), func(d *datingTest) {
			random := rand.New(rand.NewPCG(first+i, 0))
			var wrongBy time.Duration
			var makeRoom func()
			var spooled []string
			d.boot(0)

			for step := range 20 {
				metric := fmt.Sprint("m", step)
				d.client.Recorder("n", RecorderOptions{}).AddInt(metric, 1)
				if d.client.Sync(d.Context()) == nil {
					spooled = append(spooled, metric)
				}

				switch random.IntN(6) {
				case 0, 1:
					wrongBy = clockErrors[random.IntN(len(clockErrors))]
					d.setClock(wrongBy)
				case 2:
					d.setOutage(random.IntN(2) == 0)
				case 3:
					clienthook.Of(d.client).Kill()
					d.client = nil
					d.boot(wrongBy)
				case 4:
					if makeRoom != nil {
						makeRoom()
						makeRoom = nil
					} else {
						makeRoom = d.failRewrites(d.T, syscall.ENOSPC)
						requireRewrite(d.client)
					}
				}
				time.Sleep(15 * time.Second)
			}

			if makeRoom != nil {
				makeRoom()
			}
			d.setClock(0)
			d.flushAndAcceptAnyTimes()

			for _, metric := range spooled {
				if n := d.f.valueCount(metric); n != 1 {
					d.Errorf("%s counts %d times, want 1", metric, n)
				}
			}
		})
	}
}

func TestDating_TheBucketOfAStepSurvivesARestart(t *testing.T) {
	runDatingTest(t, "set back", 3, func(d *datingTest) {
		const wrongBy = -25 * 365 * 24 * time.Hour
		d.setOutage(true)
		d.boot(0)
		d.client.Recorder("n", RecorderOptions{}).AddInt("m", 1)
		d.want[bucketStartOf(time.Now())]++
		d.setClock(wrongBy)
		d.boot(wrongBy)
	})
}

func TestDating_MovesNoTimestampAndEachBufferedValue(t *testing.T) {
	runDatingTest(t, "an hour behind", 3, func(d *datingTest) {
		d.boot(-time.Hour)
		h := d.client.Recorder("n", RecorderOptions{}).Metric("m")
		local := h.Local()

		h.AddIntAt(d.clock.now(), 1)
		d.want[d.clock.bucketStart()]++

		h.AddInt(1)
		local.AddInt(1)
		d.client.MedianTracker("m").AddValue("other", 1)
		d.want[bucketStartOf(time.Now())] += 3

		time.Sleep(time.Minute)
		local.Close()
	})
}

func TestDating_ABufferedValueIsNotFromTheFuture(t *testing.T) {
	runDatingTest(t, "set back", 1, func(d *datingTest) {
		d.setOutage(true)
		d.boot(24 * time.Hour)
		local := d.client.Recorder("n", RecorderOptions{}).Metric("m").Local()
		local.AddInt(1)

		d.setClock(0)
		time.Sleep(time.Second)
		local.Close()
		d.want[bucketStartOf(time.Now())]++
	})
}

func TestDating_WideBucketsCoverTheirValues(t *testing.T) {
	c, _, _ := newTestClient(t, Options{})
	s := c.sender
	list := newDeltaList(&s.recoveredSource)
	for range 2 {
		one := new(sketch.Sketch)
		one.AddInt(1)
		list.addSketch("m", "n", 0, one)
	}
	dst, src := list.deltas[0], list.deltas[1]
	dst.flushWaitGroup, src.flushWaitGroup = new(flushWaitGroup), new(flushWaitGroup)
	src.bucketStart, src.widenedBucketSeconds = 580, 60

	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.widenAndMerge(dst, src, 600, new(Coarsened)) || dst.bucketStart != 0 || dst.widenedBucketSeconds != 640 {
		t.Errorf("merged bucket = %d s from %d, want 640 s from 0", dst.widenedBucketSeconds, dst.bucketStart)
	}
}
