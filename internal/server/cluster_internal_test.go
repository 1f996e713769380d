package server

import (
	"slices"
	"testing"
	"testing/synctest"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

func TestScrape_RaisesTheLimitAlarmWithoutSearchingForCulprits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		network := new(memnet.Network)
		l, err := network.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		raft := raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1}
		srv, err := Start(t.Context(), Options{Listener: l, Dial: network.Dial, Raft: raft, Limits: Limits{Metrics: 1}})
		if err != nil {
			t.Fatal(err)
		}
		defer srv.Kill()
		if err := srv.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}

		req := &dmtv1.AddValuesRequest{Metric: "m", Node: "n", Values: []int64{1}}
		if _, err := srv.ingester.AddValues(t.Context(), req); err != nil {
			t.Fatal(err)
		}

		got := srv.stateForScrape().Status
		hasText := slices.ContainsFunc(got.AlarmDetails, func(a raftfsm.Alarm) bool { return a.Name == validate.AlarmLimit })
		if !slices.Contains(got.Alarms, validate.AlarmLimit) || hasText {
			t.Errorf("a scrape has the alarms %v with the texts %v, want limit without a text", got.Alarms, got.AlarmDetails)
		}
	})
}
