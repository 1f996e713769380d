package raftshim

import (
	"fmt"
	"io"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// sendSnapshot sends a snapshot that ends at entry 5, and returns the synthetic request that precedes it.
func sendSnapshot(t *testing.T, f *fake, shim *Transport, data io.Reader) (synthetic raft.RPC, responses chan raft.RPCResponse) {
	t.Helper()
	header := newHeader(f, "leader@1", "")
	responses = make(chan raft.RPCResponse, 1)
	f.incoming <- raft.RPC{
		Command: &raft.InstallSnapshotRequest{RPCHeader: header, Term: term, LastLogIndex: 5, LastLogTerm: 3},
		Reader:  data, RespChan: responses,
	}

	synthetic = <-shim.Consumer()
	want := &request{RPCHeader: header, Term: term, PrevLogEntry: 5, PrevLogTerm: 3}
	if !reflect.DeepEqual(synthetic.Command, want) {
		t.Fatalf("first request = %+v, want %+v", synthetic.Command, want)
	}
	return synthetic, responses
}

// stallingSnapshot returns 100 bytes very slowly, and then nothing.
func stallingSnapshot(shim *Transport) io.Reader {
	connection, leader := io.Pipe()
	shim.inbox.OnSnapshotStall = func(id raft.ServerID, cause error) { leader.CloseWithError(fmt.Errorf("%s: %w", id, cause)) }
	go func() {
		for range 100 {
			time.Sleep(snapshotStallTimeout - time.Second)
			leader.Write([]byte{0})
		}
	}()
	return connection
}

func TestInbox_SnapshotFailsOnlyWithoutData(t *testing.T) {
	withFake(t, raft.Follower, func(t *testing.T, f *fake, shim *Transport) {
		synthetic, _ := sendSnapshot(t, f, shim, stallingSnapshot(shim))
		synthetic.Respond(&response{}, nil)
		n, err := io.Copy(io.Discard, (<-shim.Consumer()).Reader)
		if want := "leader@1: no progress for 30s"; n != 100 || fmt.Sprint(err) != want {
			t.Errorf("reading the snapshot = %d bytes, %v, want 100 bytes and %q", n, err, want)
		}
	})
}

func TestInbox_DiscardedSnapshotBlocksNothing(t *testing.T) {
	withFake(t, raft.Follower, func(t *testing.T, f *fake, shim *Transport) {
		synthetic, responses := sendSnapshot(t, f, shim, stallingSnapshot(shim))
		synthetic.Respond(&response{Success: true}, nil)
		f.incoming <- raft.RPC{Command: &request{}}
		if delivered(shim) == nil || len(responses) > 0 {
			t.Error("an append has waited for the end of the snapshot")
		}
		if r, want := <-responses, "leader@1: no progress for 30s"; fmt.Sprint(r.Error) != want {
			t.Errorf("response = %+v, want the error %q", r, want)
		}
	})
}

// The log has a later configuration, but it follows another entry than the snapshot's last.
func TestInbox_SnapshotOverAConflictingLogReachesRaft(t *testing.T) {
	withFake(t, raft.Follower, func(t *testing.T, f *fake, shim *Transport) {
		synthetic, responses := sendSnapshot(t, f, shim, strings.NewReader(""))
		synthetic.Respond(&response{Success: false}, nil)
		select {
		case <-shim.Consumer():
		case r := <-responses:
			t.Errorf("the inbox has responded with %+v, want the snapshot to reach Raft", r.Response)
		}
	})
}

// The append could store the snapshot's last entry and a change of membership, after Raft has reported that it lacks the entry.
func TestInbox_DelayedAppendDoesNotOvertakeASnapshot(t *testing.T) {
	withFake(t, raft.Follower, func(t *testing.T, f *fake, shim *Transport) {
		f.backlog.Store(3)
		f.incoming <- raft.RPC{Command: &request{Entries: []*raft.Log{{Index: 5}, {Index: 6}}}}
		synthetic, _ := sendSnapshot(t, f, shim, nil)
		time.Sleep(2 * time.Second)
		synthetic.Respond(&response{}, nil)

		if rpc := <-shim.Consumer(); rpc.Reader == nil {
			t.Fatalf("second request = %+v, want the snapshot", rpc.Command)
		}
		if delivered(shim) == nil {
			t.Error("the append was dropped")
		}
	})
}
