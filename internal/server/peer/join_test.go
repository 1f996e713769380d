package peer

import (
	"context"
	"log/slog"
	"net/http"
	"reflect"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

type rejectingLeader struct {
	dmtv1connect.UnimplementedTrackerHandler
	err error
}

func (l rejectingLeader) Join(context.Context, *dmtv1.JoinRequest) (*dmtv1.JoinResponse, error) {
	mapper := rpcerr.Mapper{Log: slog.New(slog.DiscardHandler), Leader: func() (id, address string) { return "", "" }}
	return nil, mapper.Map(l.err)
}

// joinRejectedWith returns the error that the member b receives if its leader returns rejection.
func joinRejectedWith(t *testing.T, rejection error) (received error) {
	synctest.Test(t, func(t *testing.T) {
		network := new(memnet.Network)
		l, err := network.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		_, handler := dmtv1connect.NewTrackerHandler(rejectingLeader{err: rejection})
		server := &http.Server{Handler: http.StripPrefix(api.MemberPrefix, handler)}
		go server.Serve(l)
		defer server.Close()

		pool := NewPool(slog.New(slog.DiscardHandler), network.Dial)
		defer pool.Close()
		_, received = pool.Join(t.Context(), l.Addr().String(), raftfsm.Join{ID: "b", Address: "127.0.0.1:2"})
	})
	return received
}

// A copy of a running member, and a removed member, must stop. They know that by the type of the error.
func TestJoin_KeepsTheTypeOfAFinalRejection(t *testing.T) {
	for _, want := range []error{
		&raftfsm.RunningError{ID: "b", Address: "127.0.0.1:3", Copy: "127.0.0.1:2"},
		&raftfsm.HoldsDataError{ID: "b", Address: "127.0.0.1:2"},
	} {
		if got := joinRejectedWith(t, want); !reflect.DeepEqual(got, want) {
			t.Errorf("Join = %#v, want %#v", got, want)
		}
	}
}

func TestJoin_KeepsTheReasonOfOtherRejections(t *testing.T) {
	for want, rejection := range map[string]error{
		api.ReasonConflict:  &raftfsm.MemberConflictError{ID: "b", Field: "id"},
		api.ReasonPrecision: &raftfsm.PrecisionError{Ours: 7, Theirs: 6},
	} {
		err := joinRejectedWith(t, rejection)
		detail, _ := api.FromError(err)
		if detail.GetReason() != want {
			t.Errorf("Join after %T = %v, want the reason %s", rejection, err, want)
		}
	}
}
