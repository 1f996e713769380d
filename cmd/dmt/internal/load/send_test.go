package load

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

func TestReportLoadWait_WritesALineEveryFewSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		report := reportLoadWait(cli.Streams{Err: &out, ProgressInterval: 2 * time.Second}, "a.csv")
		for i := range 4 {
			report(client.LoadWait{Acknowledged: uint64(100 * i), Busy: true, Err: errors.New("overloaded")})
			time.Sleep(time.Second)
		}
		report(client.LoadWait{Acknowledged: 300, Stalled: 1500 * time.Millisecond})
		want := "a.csv: waiting for a busy cluster: 200 values acknowledged; last error: overloaded\n" +
			"a.csv: waiting for the cluster: 300 values acknowledged, none for 1s\n"
		if out.String() != want {
			t.Errorf("stderr = %q, want %q", out.String(), want)
		}
	})
}
