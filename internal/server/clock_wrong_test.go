package server_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// countAround returns the number of values of m within a minute of at.
func countAround(t *testing.T, c *clustertest.Cluster, at time.Time) (count uint64) {
	t.Helper()
	span := window.Span{From: at.Add(-time.Minute).Unix(), To: at.Add(time.Minute).Unix()}
	answer, err := c.Client().Query(t.Context(), window.Query{Metric: "m", Span: span})
	if err != nil && !errors.Is(err, client.ErrNoData) && !errors.Is(err, client.ErrUnknownMetric) {
		t.Fatal(err)
	}
	for _, r := range answer.Results {
		count += r.Count
	}
	return count
}

func TestClock_ValuesWaitWhileTheClusterIsBehind(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		clock := newAdjustableClock()
		clock.advance(-3 * time.Hour)
		c := startCluster(t, 2, clock.clusterOptions())
		began := time.Now()

		added := make(chan error)
		go func() { added <- c.Client().AddValuesAt(t.Context(), "m", "web-1", time.Time{}, []int64{1}, nil) }()
		rec := c.Client().Recorder("web-1", client.RecorderOptions{})
		rec.AddInt("m", 1)
		time.Sleep(15 * time.Second)

		status, err := dial(t, c.Addr(c.Follower())).tracker().Status(t.Context(), &dmtv1.StatusRequest{})
		if err != nil || !slices.Equal(status.GetAlarms(), []string{"clocks_differ"}) {
			t.Fatalf("Status = %v, %v, want the alarm clocks_differ", status, err)
		}
		for _, want := range []string{"is 2026-03-04T09:3", `"web-1" is 2026-03-04T12:3`} {
			if text := status.GetAlarmDetails()[0].GetText(); !strings.Contains(text, want) {
				t.Errorf("alarm = %q, want %q in it", text, want)
			}
		}

		clock.advance(3 * time.Hour)
		if err := errors.Join(<-added, rec.Flush(t.Context())); err != nil {
			t.Fatal(err)
		}
		if got := countAround(t, c, began); got != 2 {
			t.Errorf("%d values at their own time, want 2", got)
		}
		if status, err := c.Client().Status(t.Context()); err != nil || slices.Contains(status.Alarms, "clocks_differ") {
			t.Errorf("alarms after the correction = %v, %v, want no clocks_differ", status.Alarms, err)
		}
	})
}

func TestClock_AFutureTimestampIsRejectedAtOnce(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		tracker := dial(t, startCluster(t, 1).Addr(0)).tracker()
		f := func(producer byte, senderAhead, entryAhead time.Duration) {
			t.Helper()
			e := entry(t, "m", "n", 1)
			e.Start = time.Now().Add(entryAhead).Truncate(10 * time.Second).Unix()
			req := ingestRequest(batchOf(producer, 1, e))
			req.Clock = &dmtv1.ClockReport{SentMs: time.Now().Add(senderAhead).UnixMilli()}

			res, err := tracker.Ingest(t.Context(), req)
			if err != nil || res.GetResults()[0].GetRefused()[0].GetReason() != api.ReasonTooNew {
				t.Errorf("sender %v and entry %v ahead: %v, %v, want too_new", senderAhead, entryAhead, res, err)
			}
		}
		f(1, 0, 11*time.Minute)
		f(2, time.Hour, 2*time.Hour)
	})
}

func TestClock_ValuesWaitIfThePresentOfTheirSenderHasExpired(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1, clustertest.Options{Raft: raftfsm.Options{Tiers: window.StandardTiers()}})
		tracker := dial(t, c.Addr(0)).tracker()
		f := func(senderClock time.Time, want string) {
			t.Helper()
			_, err := tracker.AddValues(t.Context(), &dmtv1.AddValuesRequest{
				Metric: "m", Node: "n", Values: []int64{1}, RequestId: want, At: "2001-01-01T00:00:00Z",
				Clock: &dmtv1.ClockReport{SentMs: senderClock.UnixMilli()},
			})
			if detail, _ := api.FromError(err); detail.GetReason() != want {
				t.Errorf("sender's clock %v: %v, want %s", senderClock, err, want)
			}
		}
		f(time.Date(2001, 1, 1, 0, 0, 5, 0, time.UTC), api.ReasonClocksDiffer)
		f(time.Now().Add(-time.Hour), api.ReasonTooOld)
	})
}

// The members' clocks stand for the true time here, so the client's clock is wrong by the opposite.
func TestClock_ThreeVotersDateTheValuesOfAWrongNode(t *testing.T) {
	t.Parallel()
	f := func(members int, stopsOne bool, ahead, wantShift time.Duration) {
		inBubble(t, func(t *testing.T) {
			clock := newAdjustableClock()
			clock.advance(ahead)
			c := startCluster(t, members, clock.clusterOptions())
			if stopsOne {
				c.Stop(c.Follower())
			}
			time.Sleep(10 * time.Second)

			began := time.Now()
			rec := c.Client().Recorder("n", client.RecorderOptions{})
			rec.AddInt("m", 1)
			err := c.Client().AddValuesAt(t.Context(), "m", "n", time.Time{}, []int64{1}, nil)
			if err := errors.Join(err, rec.Flush(t.Context())); err != nil {
				t.Fatal(err)
			}
			if got := countAround(t, c, began.Add(wantShift)); got != 2 {
				t.Errorf("%d members %v ahead, one stopped %v: %d values were moved by %v, want 2", members, ahead, stopsOne, got, wantShift)
			}
		})
	}
	f(3, false, time.Hour, time.Hour)
	f(3, false, -time.Hour, -time.Hour)
	f(3, true, time.Hour, 0)
	f(1, false, time.Hour, 0)
}

// The log clock stays ahead when the members' clocks are set back, and a node must not follow it.
func TestClock_NodesFollowTheMembersBack(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		clock := newAdjustableClock()
		clock.advance(time.Hour)
		c := startCluster(t, 3, clock.clusterOptions())
		rec := c.Client().Recorder("n", client.RecorderOptions{})
		add := func() {
			time.Sleep(10 * time.Second)
			rec.AddInt("m", 1)
			if err := rec.Flush(t.Context()); err != nil {
				t.Fatal(err)
			}
		}

		add()
		clock.advance(-time.Hour)
		add() // its response has the news
		add()
		if got := countAround(t, c, time.Now()); got != 1 {
			t.Errorf("%d values in the present, want the last one", got)
		}
	})
}

// The clock jumps by ten years, and then runs for three days. Only senders with the same time make the jump count.
func TestClock_AJumpExpiresNothingUntilItIsAccepted(t *testing.T) {
	t.Parallel()
	f := func(name string, senderClock func(*adjustableClock) time.Time, reportsClock, wantHeld bool) {
		inBubble(t, func(t *testing.T) {
			clock := newAdjustableClock()
			o := clock.clusterOptions()
			o.Raft.Tiers = window.StandardTiers()
			c := startCluster(t, 1, o)
			tracker := dial(t, c.Addr(0)).tracker()

			var seq uint64
			send := func(now time.Time) {
				seq++
				if now.IsZero() {
					if _, err := tracker.AddValues(t.Context(), &dmtv1.AddValuesRequest{Metric: "m", Node: "n", Values: []int64{1}}); err != nil {
						t.Fatal(err)
					}
					return
				}

				e := entry(t, "m", "n", 1)
				e.Start = now.Truncate(10 * time.Second).Unix()
				req := ingestRequest(batchOf(1, seq, e))
				if reportsClock {
					req.Clock = &dmtv1.ClockReport{SentMs: now.UnixMilli()}
				}
				if res, err := tracker.Ingest(t.Context(), req); err != nil || res.GetResults()[0].GetAccepted() != 1 {
					t.Fatalf("%s: Ingest = %v, %v, want the value accepted", name, res, err)
				}
			}

			began := time.Now()
			send(began)
			clock.advance(10 * 365 * 24 * time.Hour)
			for range 3 * 24 * 60 / 55 {
				time.Sleep(7 * time.Second)
				if senderClock != nil {
					send(senderClock(clock))
				}
				clock.advance(55 * time.Minute)
			}

			expiryMs, isHeld := c.Server(0).Node().Store().ClockHeld()
			hasExpired := time.UnixMilli(expiryMs).Sub(began) > time.Minute
			if isHeld != wantHeld || hasExpired == wantHeld {
				t.Errorf("%s: held %v at %v, want %v", name, isHeld, time.UnixMilli(expiryMs), wantHeld)
			}

			answer, err := c.Client().Query(t.Context(), window.Query{Metric: "m", ByNode: true})
			if wantHeld && (err != nil || answer.Results[0].Count != seq) {
				t.Errorf("%s: Query = %+v, %v, want all %d values of the node", name, answer.Results, err, seq)
			}
		})
	}
	f("no sender", nil, false, true)
	f("values without a time", func(*adjustableClock) time.Time { return time.Time{} }, false, true)
	for _, reportsClock := range []bool{false, true} {
		f("a sender with the old time", func(*adjustableClock) time.Time { return time.Now() }, reportsClock, true)
		f("a sender with the new time", (*adjustableClock).now, reportsClock, false)
	}
}

// Voters that have jumped together must not lead the nodes astray.
func TestClock_NoAgreementWhileAJumpIsInDoubt(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		clock := newAdjustableClock()
		c := startCluster(t, 3, clock.clusterOptions())
		f := func(when string, want bool) {
			t.Helper()
			time.Sleep(20 * time.Second)
			if got := c.Server(c.Leader()).Node().IsClockAgreed(); got != want {
				t.Errorf("%s: agreed %v, want %v", when, got, want)
			}
		}

		f("at first", true)
		clock.advance(48 * time.Hour)
		f("after a jump", false)
		if err := c.Server(c.Leader()).Node().AcceptClock(t.Context()); err != nil {
			t.Fatal(err)
		}
		f("after its acceptance", true)
		clock.advance(-time.Hour)
		f("behind the log clock", false)
	})
}
