package main

import (
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

func TestWatch_FollowsRelativePeriod(t *testing.T) {
	a, cmd := &watchArgs{}, &cobra.Command{}
	a.addFlags(cmd)
	a.request.Metric = "m"
	if err := cmd.ParseFlags([]string{"--period", "this-month", "--tz", "Europe/Berlin"}); err != nil {
		t.Fatal(err)
	}

	november := time.Date(2026, time.November, 30, 22, 59, 0, 0, time.UTC)
	q, err := a.parseQuery(november)
	if err != nil {
		t.Fatal(err)
	}

	// The member parses the same request for each result.
	later, err := api.QueryFromProto(api.QueryToProto(a.withGivenPeriod(q)), november.Add(time.Minute))
	if err != nil || q.Period != "2026-11" || later.Period != "2026-12" {
		t.Errorf("the period is %s, and a minute later %s, %v; want 2026-11 and 2026-12", q.Period, later.Period, err)
	}
}
