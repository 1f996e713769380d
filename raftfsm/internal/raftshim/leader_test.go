package raftshim

import (
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func heartbeat(shim *Transport) error {
	return shim.AppendEntries("f", "", &request{Term: term}, new(response))
}

func TestTransport_SendsNoEntriesOfALaterTerm(t *testing.T) {
	withFake(t, raft.Leader, func(t *testing.T, _ *fake, shim *Transport) {
		req := &request{Term: term, Entries: []*raft.Log{{Index: 1, Term: term}, {Index: 2, Term: term + 1}}}
		if err := shim.AppendEntries("f", "", req, new(response)); !errors.Is(err, errEntriesFromLaterTerm) {
			t.Errorf("AppendEntries = %v, want errEntriesFromLaterTerm", err)
		}
	})
}

func TestTransport_SendsNoSnapshotOfALaterTerm(t *testing.T) {
	withFake(t, raft.Leader, func(t *testing.T, _ *fake, shim *Transport) {
		req := &raft.InstallSnapshotRequest{Term: term, LastLogTerm: term + 1}
		if err := shim.InstallSnapshot("f", "", req, nil, nil); !errors.Is(err, errSnapshotFromLaterTerm) {
			t.Errorf("InstallSnapshot = %v, want errSnapshotFromLaterTerm", err)
		}
	})
}

func TestTransport_HasNoPipeline(t *testing.T) {
	withFake(t, raft.Leader, func(t *testing.T, _ *fake, shim *Transport) {
		if _, err := shim.AppendEntriesPipeline("f", ""); !errors.Is(err, raft.ErrPipelineReplicationNotSupported) {
			t.Errorf("AppendEntriesPipeline = %v, want ErrPipelineReplicationNotSupported", err)
		}
	})
}

func TestTransport_SilencedMemberSendsNothing(t *testing.T) {
	withFake(t, raft.Leader, func(t *testing.T, f *fake, shim *Transport) {
		f.sendErr = errDown
		if err := heartbeat(shim); !errors.Is(err, errDown) {
			t.Errorf("heartbeat = %v, want the error of CheckSend", err)
		}
		if err := shim.InstallSnapshot("f", "", nil, nil, nil); !errors.Is(err, errDown) {
			t.Errorf("InstallSnapshot = %v, want the error of CheckSend", err)
		}
		if shim.ConfirmLeader(term, []raft.Server{{ID: "f"}}, time.Second) {
			t.Error("ConfirmLeader = true, want false")
		}
		if err := shim.RequestPreVote("f", "", new(raft.RequestPreVoteRequest), nil); !errors.Is(err, errDown) {
			t.Errorf("RequestPreVote = %v, want the error of CheckSend", err)
		}
	})
}

func TestLink_SnapshotFailsOnlyOnceItEnds(t *testing.T) {
	withFake(t, raft.Leader, func(t *testing.T, f *fake, shim *Transport) {
		shim.updateFollower("f", func(p *followerState) { p.lastAppendFailed = true })
		f.Go(func() { _ = shim.InstallSnapshot("f", "", &raft.InstallSnapshotRequest{Term: term}, nil, nil) })
		time.Sleep(time.Second)
		during := shim.Link("f")
		time.Sleep(time.Minute)
		if after := shim.Link("f"); during.AppendFailed || !after.AppendFailed {
			t.Errorf("Link = %+v during a snapshot and %+v after its failure, want a failure only afterwards", during, after)
		}
	})
}

// InstallSnapshot fails after a minute.
func (f *fake) InstallSnapshot(
	raft.ServerID, raft.ServerAddress, *raft.InstallSnapshotRequest, *raft.InstallSnapshotResponse, io.Reader,
) error {
	time.Sleep(time.Minute)
	return errDown
}

func TestTransport_FailedAppendReturnsWithTheFollower(t *testing.T) {
	withFake(t, raft.Leader, func(t *testing.T, f *fake, shim *Transport) {
		back := time.Now().Add(time.Minute)
		f.respond = func(raft.ServerID, *request) (bool, error) {
			if time.Now().Before(back) {
				return false, errDown
			}
			return true, nil
		}
		f.Go(func() {
			for heartbeat(shim) != nil {
				time.Sleep(time.Millisecond)
			}
		})
		synctest.Wait()
		err := shim.AppendEntries("f", "", &request{Term: term, PrevLogEntry: 1}, new(response))
		if late := time.Since(back); !errors.Is(err, errDown) || late < 0 || late > 2*interval {
			t.Errorf("AppendEntries = %v, %v after the follower's return; want its error within two heartbeats", err, late)
		}
		if first, second := shim.TakeAppendFailure("f"), shim.TakeAppendFailure("f"); !first || second {
			t.Errorf("TakeAppendFailure = %v, then %v; want true, then false", first, second)
		}
	})
}

func TestConfirmLeader_IgnoresResponsesToEarlierCalls(t *testing.T) {
	withFake(t, raft.Leader, func(t *testing.T, f *fake, shim *Transport) {
		f.respond = func(id raft.ServerID, _ *request) (bool, error) {
			if id == "slow" {
				time.Sleep(3 * time.Second)
			}
			return id != "deposing", nil
		}
		others := []raft.Server{{ID: "fast"}, {ID: "slow"}, {ID: "deposing"}}
		if shim.ConfirmLeader(term, others, 2*time.Second) {
			t.Error("two of four voters confirmed the leader")
		}
		if shim.ConfirmLeader(term, others, 2*time.Second) {
			t.Error("the response to an earlier probe confirmed the leader")
		}
		f.goroutines.Wait()
		if !shim.ConfirmLeader(term, others, time.Minute) {
			t.Error("three of four voters did not confirm the leader")
		}
	})
}

// A leader keeps sending heartbeats after its wall clock is set back.
func TestPacing_ClockSetBack(t *testing.T) {
	withFake(t, raft.Leader, func(t *testing.T, _ *fake, shim *Transport) {
		began := time.Now()
		shim.followerByID["f"] = &followerState{lastHeartbeatAt: began.Add(time.Hour)}
		if err := heartbeat(shim); err != nil || time.Since(began) > interval {
			t.Errorf("a heartbeat after %v, %v; want one within %v", time.Since(began), err, interval)
		}
	})
}

func TestPacing_HeartbeatsDoNotWaitForTheStore(t *testing.T) {
	withFake(t, raft.Leader, func(t *testing.T, _ *fake, shim *Transport) {
		began := time.Now()
		shim.followerByID["f"] = &followerState{matchIndex: 1}
		if err := heartbeat(shim); err != nil || time.Since(began) != 0 {
			t.Errorf("heartbeat = %v after %v, want nil at once", err, time.Since(began))
		}
	})
}

// Raft assumes that the follower has stored all entries that remain in the request.
func TestTransport_SendsCommittedEntriesInParts(t *testing.T) {
	withFake(t, raft.Leader, func(t *testing.T, f *fake, shim *Transport) {
		data := make([]byte, 1<<20) // two entries fit in a request
		for _, tc := range []struct{ commit, acceptedRequests, want int }{{7, 9, 7}, {7, 2, 4}, {3, 9, 4}, {0, 9, 2}} {
			stored, requests := 0, 0
			f.respond = func(_ raft.ServerID, req *request) (bool, error) {
				if requests++; requests > tc.acceptedRequests || req.PrevLogEntry != uint64(stored) {
					return false, nil
				}
				stored += len(req.Entries)
				return true, nil
			}
			req := &request{Term: term, LeaderCommitIndex: uint64(tc.commit)}
			for i := range uint64(7) {
				req.Entries = append(req.Entries, &raft.Log{Index: i + 1, Data: data})
			}
			var resp response
			err := shim.AppendEntries("f", "", req, &resp)
			if err != nil || !resp.Success || len(req.Entries) != tc.want || stored != tc.want {
				t.Errorf("%+v: %d entries reported, %d stored, success %t, %v", tc, len(req.Entries), stored, resp.Success, err)
			}
		}
	})
}

func TestTransport_SendsLargeEntriesOnlyToAMatchingLog(t *testing.T) {
	withFake(t, raft.Leader, func(t *testing.T, f *fake, shim *Transport) {
		for _, tc := range []struct {
			sizeBytes   int
			isAccepted  bool
			wantEntries int
		}{{maxGuessBytes, false, 1}, {1 << 20, false, 0}, {1 << 20, true, 0}, {1 << 20, true, 1}} {
			f.respond = func(raft.ServerID, *request) (bool, error) { return tc.isAccepted, nil }
			req := &request{Term: term, PrevLogEntry: 4, Entries: []*raft.Log{{Index: 5, Data: make([]byte, tc.sizeBytes)}}}
			if err := shim.AppendEntries("f", "", req, new(response)); err != nil || len(req.Entries) != tc.wantEntries {
				t.Errorf("%+v: AppendEntries = %v with %d entries", tc, err, len(req.Entries))
			}
		}
	})
}

func TestQuorumFollowedAt_IsTheSendTimeOfTheDecidingRequest(t *testing.T) {
	withFake(t, raft.Leader, func(t *testing.T, f *fake, shim *Transport) {
		f.respond = func(id raft.ServerID, _ *request) (bool, error) {
			time.Sleep(time.Minute) // as if the leader were paused
			if id == "down" {
				return false, errDown
			}
			return true, nil
		}
		sentAt := make(map[raft.ServerID]time.Time)
		for _, id := range []raft.ServerID{"early", "late", "down"} {
			sentAt[id] = time.Now()
			_ = shim.send(id, "", &request{Term: term}, new(response)) // fails for "down"
		}

		check := func(want time.Time, others ...raft.ServerID) {
			t.Helper()
			var servers []raft.Server
			for _, id := range others {
				servers = append(servers, raft.Server{ID: id})
			}
			if got := shim.QuorumFollowedAt(servers); !got.Equal(want) {
				t.Errorf("QuorumFollowedAt(%v) = %v, want %v", others, got, want)
			}
		}
		check(time.Now())
		check(time.Time{}, "down")
		check(sentAt["late"], "early", "late")
		check(sentAt["early"], "early", "down")
		check(sentAt["early"], "early", "late", "down")
		check(sentAt["early"], "early", "late", "down", "unknown")
	})
}
