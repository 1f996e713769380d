package raftfsm

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestQuorumClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const hour = int64(time.Hour / time.Millisecond)
		skew := time.Duration(0)
		c := newQuorumClock(func() time.Time { return time.Now().Add(skew) })
		now := func() int64 { return time.Now().UnixMilli() }
		others := []string{"b", "c"}
		f := func(desc string, others []string, logMs, want int64) {
			t.Helper()
			if got := c.nowMs(others, logMs); got != want {
				t.Errorf("%s: %d, want %d (%+d ms off)", desc, got, want, got-want)
			}
		}
		f("one member is its own quorum", nil, 0, now())

		start := now() - 50*hour
		c.reset(start)
		skew = 24 * time.Hour * 3650
		f("without samples the leader continues from the log clock", others, start, start)
		time.Sleep(time.Second)
		f("at the rate of the monotonic clock", others, start, start+1000)

		c.addSample("b", now(), time.Now())
		f("of two clocks the earlier", others, start, now())
		c.addSample("c", now()+5000, time.Now())
		f("of three the middle", others, start, now()+5000)
		skew = 0
		f("never back", others, now()+9000, now()+9000)
		c.reset(start)
		c.addSample("b", now(), time.Now())
		time.Sleep(4 * time.Second)
		f("a sample is extrapolated", others, start, now())
		skew = -3650 * 24 * time.Hour
		c.addSample("c", now(), time.Now())
		f("a leader years behind moves nothing", others, start, now())
		time.Sleep(maxHealthSampleAge)
		want := now()
		f("without fresh samples the clock keeps running", others, start, want)
	})
}

// A clock sample is attributed to the midpoint of its RPC.
func TestQuorumClock_HalfTheRoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newQuorumClock(func() time.Time { return time.Now().Add(time.Hour) })
		asked := time.Now()
		time.Sleep(100 * time.Millisecond)
		wall := time.Now().UnixMilli()
		time.Sleep(100 * time.Millisecond)
		c.addSample("b", wall, asked)
		if got, want := c.nowMs([]string{"b", "c"}, 0), time.Now().UnixMilli(); got != want {
			t.Errorf("nowMs is %d ms off", got-want)
		}
	})
}

func TestQuorumClock_Skew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		off := time.Duration(0)
		c := newQuorumClock(func() time.Time { return time.Now().Add(off) })
		others := []string{"b", "c"}
		hear := func(id string, skew time.Duration) { c.addSample(id, time.Now().Add(skew).UnixMilli(), time.Now()) }
		f := func(desc string, wantOff time.Duration, wantID string, wantOK bool) {
			t.Helper()
			if own, id, ok := c.skewFromMedian(others); own != wantOff || id != wantID || ok != wantOK {
				t.Errorf("%s: %v, %q, %v, want %v, %q, %v", desc, own, id, ok, wantOff, wantID, wantOK)
			}
		}
		f("alone of three", 0, "", false)
		hear("b", 5*time.Second)
		f("the lower of two is the median", 0, "", true)
		off = time.Hour
		f("the higher of two is off", time.Hour-5*time.Second, "b", true)
		hear("c", 9*time.Second)
		f("ahead of two", time.Hour-9*time.Second, "c", true)
		off = -time.Hour
		f("behind two", -time.Hour-5*time.Second, "b", true)
		time.Sleep(maxHealthSampleAge)
		f("old samples do not count", 0, "", false)
	})
}

func TestQuorumClock_AgreementNeedsThreeVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := func(want bool, skews ...time.Duration) {
			t.Helper()
			c := newQuorumClock(time.Now)
			var others []string
			for i, skew := range skews {
				others = append(others, string(rune('b'+i)))
				c.addSample(others[i], time.Now().Add(skew).UnixMilli(), time.Now())
			}
			if _, got := c.agreedMs(others); got != want {
				t.Errorf("other voters off by %v: agreed %v, want %v", skews, got, want)
			}
		}
		f(false)
		f(false, 0)
		f(true, time.Second, -time.Second)
		f(false, 0, time.Minute)
		f(true, 0, 0, time.Hour, -time.Hour)
	})
}
