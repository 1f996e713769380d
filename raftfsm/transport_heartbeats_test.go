package raftfsm

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// countingTransport counts AppendEntries requests.
type countingTransport struct {
	*raft.InmemTransport
	requests *atomic.Int64
}

func (c countingTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	c.requests.Add(1)
	return c.InmemTransport.AppendEntries(id, to, req, resp)
}

// An idle leader sends few requests, yet its followers apply a new entry promptly.
func TestPacing_FewRequestsAndNoLateEntries(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var requests atomic.Int64
		c := startInmemCluster(t, 3, func(o *Options) {
			transport := o.Transport
			o.Transport = func(id Identity) (raft.Transport, error) {
				trans, err := transport(id)
				return countingTransport{trans.(*raft.InmemTransport), &requests}, err
			}
		})
		time.Sleep(10 * time.Second)
		before := requests.Load()
		time.Sleep(time.Minute)
		if each := float64(requests.Load()-before) / 60 / 2; each > 16 {
			t.Errorf("a follower gets %.1f requests a second", each)
		}
		for seq := range uint64(20) {
			time.Sleep(3 * time.Second)
			c.ingest(testBatch(t, 1, seq+1, "n", 1))
			time.Sleep(100 * time.Millisecond)
			index, _ := c.leader().running().db.Applied()
			for _, m := range c.followers() {
				if has, _ := m.running().db.Applied(); has < index {
					t.Errorf("100 ms after entry %d, %s is at %d", index, m.id, has)
				}
			}
		}
	})
}

// A leader keeps sending heartbeats after its wall clock is set back.
func TestPacing_ClockSetBack(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		n, to := c.leader().running(), c.followers()[0].running()
		quiet := &heartbeatPacingTransport{diskHealthCheckingTransport: n.raftTransport, heartbeatInterval: 75 * time.Millisecond, followerByID: map[raft.ServerID]*followerState{to.localID: {lastHeartbeatAt: time.Now().Add(time.Hour)}}}
		req := &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.localID), Addr: []byte(n.raftTransport.LocalAddr())}, Term: n.raft.CurrentTerm()}
		began := time.Now()
		if err := quiet.AppendEntries(to.localID, to.raftTransport.LocalAddr(), req, new(raft.AppendEntriesResponse)); err != nil || time.Since(began) > quiet.heartbeatInterval {
			t.Errorf("a heartbeat after %v, %v; want one within %v", time.Since(began), err, quiet.heartbeatInterval)
		}
	})
}

// A member catches up soon after its return, however long it was down.
func TestPacing_MemberCatchesUpSoon(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		for i, down := range []time.Duration{time.Second, 14 * time.Second, 25 * time.Second, time.Minute, 10 * time.Minute} {
			m := c.followers()[0]
			m.kill()
			time.Sleep(down)
			c.ingest(testBatch(t, 1, uint64(i+1), "n", 1))
			index, _ := c.leader().running().db.Applied()
			n := m.start()
			time.Sleep(3 * time.Second) // 500 ms for a request to fail, and up to 2 s until an idle leader sends the next
			if has, _ := n.db.Applied(); has < index {
				t.Errorf("after %v down, %s is at entry %d, want %d", down, m.id, has, index)
			}
		}
	})
}

// The replication goroutine for a member that is down stays blocked. A transfer must not wait for
// that goroutine, because Raft accepts no writes meanwhile.
func TestPacing_WritesAfterTransfersToMemberThatIsDown(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		n, m := c.leader().running(), c.followers()[0]
		m.kill()
		c.ingest(testBatch(t, 1, 1, "n", 1))
		time.Sleep(time.Minute)
		for range 3 {
			if err := n.Transfer(t.Context(), m.id); err == nil {
				t.Fatal("Transfer to a member that is down = nil, want an error")
			}
		}
		c.ingest(testBatch(t, 1, 2, "n", 1))
	})
}

func TestPacing_HeartbeatsDoNotWaitForTheStore(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		quiet := &heartbeatPacingTransport{diskHealthCheckingTransport: c.leader().running().raftTransport, followerByID: map[raft.ServerID]*followerState{"f": {matchIndex: 1}}}
		began := time.Now()
		quiet.sendCommitIndex("f", "", new(raft.AppendEntriesRequest), func() (index, term uint64) {
			time.Sleep(time.Second) // a large entry is being applied
			return 0, 0
		})
		if took := time.Since(began); took != 0 {
			t.Errorf("the next heartbeat was held up for %v", took)
		}
		time.Sleep(time.Second)
	})
}

// limitedFollower accepts a limited number of requests, if they leave no gap in its log.
type limitedFollower struct {
	raft.Transport
	last     uint64
	requests int
}

func (a *limitedFollower) AppendEntries(_ raft.ServerID, _ raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	a.requests--
	if resp.Success = a.requests >= 0 && req.PrevLogEntry == a.last; resp.Success {
		a.last += uint64(len(req.Entries))
	}
	return nil
}

// Raft assumes that the follower has stored all entries that remain in the request.
func TestPacing_SendsCommittedEntriesInParts(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		n, data := c.leader().running(), make([]byte, 1<<20) // two entries fit in a request
		for _, tc := range []struct {
			commit   uint64
			requests int
			want     int
		}{{commit: 7, requests: 9, want: 7}, {commit: 7, requests: 2, want: 4}, {commit: 3, requests: 9, want: 4}, {commit: 0, requests: 9, want: 2}} {
			follower := &limitedFollower{requests: tc.requests}
			quiet := &heartbeatPacingTransport{diskHealthCheckingTransport: diskHealthCheckingTransport{Transport: follower, node: n}, followerByID: make(map[raft.ServerID]*followerState)}
			req := &raft.AppendEntriesRequest{Term: n.raft.CurrentTerm(), LeaderCommitIndex: tc.commit}
			for i := range uint64(7) {
				req.Entries = append(req.Entries, &raft.Log{Index: i + 1, Data: data})
			}
			var resp raft.AppendEntriesResponse
			err := quiet.AppendEntries(n.localID, "", req, &resp)
			if err != nil || !resp.Success || len(req.Entries) != tc.want || follower.last != uint64(tc.want) {
				t.Errorf("%+v: %d entries reported, %d stored, success %t, %v", tc, len(req.Entries), follower.last, resp.Success, err)
			}
		}
	})
}
