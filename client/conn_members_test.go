package client

import (
	"context"
	"fmt"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// Clients with the same addresses spread evenly over the members. The clients of a failed member
// spread evenly over the others.
func TestMemberList_SpreadsClientsEvenly(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	clients := testenv.Rounds(1200, 3000)
	addrs := []string{"a:1", "b:1", "c:1", "d:1"}
	first, second := make(map[string]int), make(map[string]int)
	for range clients {
		m, err := newMemberList(addrs, newHTTPTransport(&Options{MaxInFlight: 1}, &tokenCredential{}))
		if err != nil {
			t.Fatal(err)
		}
		preferred := m.pickForNextAttempt()
		first[preferred.baseURL]++
		m.markFailed(preferred)
		second[preferred.baseURL+" "+m.pickForNextAttempt().baseURL]++
	}
	// The margins are over six standard deviations in the quick run, and about ten in the full run.
	for where, n := range first {
		if n < clients/6 || n > clients/3 {
			t.Errorf("%d of %d clients begin at %s, want a quarter", n, clients, where)
		}
	}
	for where, n := range second {
		if n < clients/30 || n > clients*2/15 {
			t.Errorf("%d of %d clients go from %s, want a twelfth", n, clients, where)
		}
	}
	if len(first) != 4 || len(second) != 12 {
		t.Errorf("clients are at %d members, then go %d ways; want 4 and 12", len(first), len(second))
	}
}

// A client returns to its preferred member after that member restarts, and after following a
// redirect to the leader. Otherwise all clients would end up on one member.
func TestMemberList_ReturnsToPreferredMember(t *testing.T) {
	t.Parallel()
	for _, cause := range []string{"restart", "leader"} {
		synctest.Test(t, func(t *testing.T) {
			c, f, w := newTestClient(t, Options{})
			ship := func(want string) {
				t.Helper()
				before := w.callCount(want, "Ingest")
				c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
				flush(t, c)
				if w.callCount(want, "Ingest") != before+1 {
					t.Errorf("%s: a batch did not go to %s", cause, want)
				}
			}
			ship("a:1")
			if cause == "leader" {
				w.serve("a:1", follower{f, "c:1"})
				ship("c:1")
			} else {
				w.setFaults(func(host, _ string) fault {
					if host == "a:1" {
						return lostRequest
					}
					return noFault
				})
				ship("b:1")
			}
			w.serve("a:1", f)
			w.setFaults(nil)
			time.Sleep(preferredRetryInterval - time.Second)
			if _, err := c.Query(t.Context(), window.Query{Metric: "m"}); err != nil {
				t.Error(err)
			}
			if n := w.callCount("a:1", "Query"); n != 0 {
				t.Errorf("%s: %d queries returned to a:1 before any batch did", cause, n)
			}
			time.Sleep(time.Second)
			ship("a:1")
			ship("a:1")
		})
	}
}

// Status always queries the first address, so that repeated calls describe the same member. It does
// not change the member in use.
func TestStatus_QueriesTheFirstAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, w := newTestClient(t, Options{})
		clienthook.Of(c).BeginWith("c:1", "b:1", "a:1")
		for range 2 {
			if _, err := c.Status(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if n, all := w.callCount("a:1", "Status"), w.callCount("", "Status"); n != 2 || all != 2 {
			t.Errorf("%d of %d calls went to the first address, want 2 of 2", n, all)
		}
		if in := c.conn.members.pickForNextAttempt().baseURL; in != "http://c:1" {
			t.Errorf("the client is at %s after Status, want c:1", in)
		}
	})
}

// A refused connection causes no back-off while another member is listening.
func TestClient_SkipsMembersThatDoNotListen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, w := newTestClient(t, Options{})
		w.dialError = func(host string) error {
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
		// If no member is listening, the client backs off.
		w.dialError = func(string) error { return &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED} }
		before := w.callCount("", "")
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, err := c.Query(ctx, window.Query{Metric: "m"})
		if n := w.callCount("", "") - before; n < 30 || n > 150 {
			t.Errorf("%d tries in 10 s: %v", n, fmt.Sprint(err))
		}
	})
}

func TestClient_LeavesAMemberThatUsedUpACall(t *testing.T) {
	f := func(timeout time.Duration, want string) {
		synctest.Test(t, func(t *testing.T) {
			c, _, _ := newTestClient(t, Options{})
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()

			_, err := callQueryOrCommand(ctx, c, func(ctx context.Context, _ *member) (int, error) {
				<-ctx.Done()
				return 0, ctx.Err()
			})
			if next, _ := c.conn.pickMember(); err == nil || next.baseURL != want {
				t.Errorf("after a call of %v with error %v, the next member is %s, want %s", timeout, err, next.baseURL, want)
			}
		})
	}
	f(time.Second, "http://a:1")
	f(time.Minute, "http://b:1")
}

func TestNewMedianTracker_AcceptsListsOfAddresses(t *testing.T) {
	for list, want := range map[string]int{
		"127.0.0.1:1,127.0.0.1:2,127.0.0.1:3\n": 3,
		"a:1,b:2":                               2,
		"[::1]:1, [::1]:2":                      2,
		"[::1]:1,[::1]:2":                       2,
		"http://a:1,http://b:2":                 2,
		"https://a,https://b":                   2,
		"https://a/east,west":                   1,
		"a:1,":                                  0,
		"a:1,b":                                 0,
		"a,b:1":                                 0,
		"":                                      0,
	} {
		got := 0
		tracker, err := NewMedianTracker(list)
		if err == nil {
			got = len(tracker.client.conn.members.members)
			tracker.Close()
		}
		if got != want {
			t.Errorf("NewMedianTracker(%q) has %d members, %v, want %d", list, got, err, want)
		}
	}
}
