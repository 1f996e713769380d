package receiver

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

func TestAwaitRetirement_DelaysImportsForALimitedTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc := newTestReceiver(t, validate.Limits{})
		h := rc.HTTPHandler(wordProtocol(time.Now()))
		f := func(want time.Duration) {
			t.Helper()
			began := time.Now()
			post(t, h, "")
			if got := time.Since(began); got != want {
				t.Errorf("the import waited for %v, want %v", got, want)
			}
		}
		f(0)

		// The Receiver has started without rules, so no loop ends any series.
		var err error
		if rc.IgnoreRules, err = intake.ParseIgnoreRules([]string{"x"}); err != nil {
			t.Fatal(err)
		}
		f(retirementWait)

		rc.retiredUnder.Store(rc.Forwarder.Leader())
		f(0)
	})
}
