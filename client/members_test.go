package client

import (
	"context"
	"fmt"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// Clients with one list of addresses spread over all members, and those of a member
// that is lost over all others.
func TestMembers_SpreadAFleet(t *testing.T) {
	t.Parallel()
	const clients = 3000
	addrs := []string{"a:1", "b:1", "c:1", "d:1"}
	first, second := make(map[string]int), make(map[string]int)
	for range clients {
		m, err := newMemberList(addrs, newTransport(&Options{MaxInFlight: 1}, &credential{}))
		if err != nil {
			t.Fatal(err)
		}
		preferred := m.pick()
		first[preferred.baseURL]++
		m.markFailed(preferred)
		second[preferred.baseURL+" "+m.pick().baseURL]++
	}
	// Ten standard deviations are 240 and 150.
	for where, n := range first {
		if n < 500 || n > 1000 {
			t.Errorf("%d of %d clients begin at %s, want a quarter", n, clients, where)
		}
	}
	for where, n := range second {
		if n < 100 || n > 400 {
			t.Errorf("%d of %d clients go from %s, want a twelfth", n, clients, where)
		}
	}
	if len(first) != 4 || len(second) != 12 {
		t.Errorf("clients are at %d members, then go %d ways; want 4 and 12", len(first), len(second))
	}
}

// A client returns to the member that it was at before a restart, and from a leader
// that it was sent to: else a fleet would gather in one place.
func TestMembers_ReturnHome(t *testing.T) {
	t.Parallel()
	for _, cause := range []string{"restart", "leader"} {
		synctest.Test(t, func(t *testing.T) {
			c, f, w := newTest(t, Options{})
			ship := func(want string) {
				t.Helper()
				before := w.called(want, "Ingest")
				c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
				flush(t, c)
				if w.called(want, "Ingest") != before+1 {
					t.Errorf("%s: a batch did not go to %s", cause, want)
				}
			}
			ship("a:1")
			if cause == "leader" {
				w.serve("a:1", follower{f, "c:1"})
				ship("c:1")
			} else {
				w.make(func(host, _ string) trouble {
					if host == "a:1" {
						return lost
					}
					return none
				})
				ship("b:1")
			}
			w.serve("a:1", f)
			w.make(nil)
			time.Sleep(preferredRetryInterval - time.Second)
			if _, err := c.Query(t.Context(), window.Query{Metric: "m"}); err != nil {
				t.Error(err)
			}
			if n := w.called("a:1", "Query"); n != 0 {
				t.Errorf("%s: %d questions went back to a:1 before a batch had", cause, n)
			}
			time.Sleep(time.Second)
			ship("a:1")
			ship("a:1")
		})
	}
}

// Status is that of the first address, so that two calls show one member, and moves no
// client from where it is.
func TestStatus_AsksTheFirstAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, w := newTest(t, Options{})
		beginWith(c, "c:1", "b:1", "a:1")
		for range 2 {
			if _, err := c.Status(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if n, all := w.called("a:1", "Status"), w.called("", "Status"); n != 2 || all != 2 {
			t.Errorf("%d of %d calls went to the first address, want 2 of 2", n, all)
		}
		if in := c.conn.members.pick().baseURL; in != "http://c:1" {
			t.Errorf("the client is at %s after Status, want c:1", in)
		}
	})
}

// A leader that only a member named is asked too, when the one address is silent.
func TestStatus_OfALeaderThatNewWasNotGiven(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		w := newWire(f, "a:1", "c:1")
		w.serve("a:1", follower{f, "c:1"})
		c, err := New([]string{"a:1"}, Options{HTTPClient: w})
		if err != nil {
			t.Fatal(err)
		}
		defer closeNow(t, c)
		c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
		flush(t, c)
		w.refuse = func(host string) error {
			if host == "c:1" {
				return nil
			}
			return &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
		}
		began := time.Now()
		if _, err := c.Status(t.Context()); err != nil || time.Since(began) != 0 {
			t.Errorf("Status after %v: %v", time.Since(began), err)
		}
	})
}

// A member that does not listen costs no wait, as long as another one does.
func TestClient_PassesOverMembersThatDoNotListen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, w := newTest(t, Options{})
		w.refuse = func(host string) error {
			if host == "c:1" {
				return nil
			}
			return &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
		}
		began := time.Now()
		c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
		flush(t, c)
		if took := time.Since(began); took != 0 {
			t.Errorf("two members that do not listen cost %v", took)
		}
		// Where nobody listens tries are spread over time.
		w.refuse = func(string) error { return &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED} }
		before := w.called("", "")
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, err := c.Query(ctx, window.Query{Metric: "m"})
		if n := w.called("", "") - before; n < 30 || n > 150 {
			t.Errorf("%d tries in 10 s: %v", n, fmt.Sprint(err))
		}
	})
}
