package datacmd

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// Verify waits for a member as long as it responds and makes progress.
func TestProgressTracker_TimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seen := memberVerifyProgress{stallTimeout: verifyStallTimeout, lastResponseAt: time.Now(), lastProgressAt: time.Now()}
		f := func(after time.Duration, phase string, index, rows uint64, want bool) {
			t.Helper()
			time.Sleep(after)
			if got := seen.update(&dmtv1.MemberVerification{Phase: phase, Index: index, Rows: rows}); got != want {
				t.Errorf("%s at entry %d, %d rows, after %v: waited for: %v, want %v", phase, index, rows, after, got, want)
			}
		}
		f(time.Second, "waiting", 1, 0, true)
		f(verifyStallTimeout-time.Second, "waiting", 2, 0, true)
		f(verifyStallTimeout-time.Second, "waiting", 2, 0, true)
		f(verifySilentTimeout, "hashing", 9, 0, true) // the member made progress
		f(verifySilentTimeout-time.Second, "silent", 0, 0, true)
		f(time.Second, "silent", 0, 0, false)
		// A member that responds intermittently without progress still times out.
		for range 12 {
			f(0, "hashing", 9, 0, true)
			f(time.Second, "silent", 0, 0, true)
			f(time.Second, "hashing", 9, 0, true)
		}
		f(verifySilentTimeout, "hashing", 9, 0, false)
		f(0, "hashing", 9, 4096, true)
		f(0, "done", 9, 4096, false)
	})
}

// A large file has stages that count neither rows nor records.
func TestVerifyProgress_WaitsForStagesWithoutRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seen := memberVerifyProgress{stallTimeout: verifyStallTimeout}
		f := func(after time.Duration, records, steps uint64, want bool) {
			t.Helper()
			time.Sleep(after)
			if got := seen.update(&dmtv1.MemberVerification{Phase: "checking", Index: 9, Records: records, Steps: &steps}); got != want {
				t.Errorf("update with %d records and %d steps after %v = %v, want %v", records, steps, after, got, want)
			}
		}
		f(0, 0, 0, true)
		f(cli.DefaultStallTimeout-time.Second, 0, 0, true)
		f(time.Second, 0, 0, false)
		f(0, 4096, 1, true)
		f(verifyStallTimeout, 4096, 2, true)
		f(verifyStallTimeout, 4096, 2, false)
	})
}

func TestAbandon_ExcludesUnfinishedMembers(t *testing.T) {
	done, stuck := &dmtv1.MemberVerification{Id: "a", Phase: "done"}, &dmtv1.MemberVerification{Id: "b", Phase: "waiting"}
	damaged, differs := proto.CloneOf(done), proto.CloneOf(done)
	damaged.DamagedCount, differs.Differs = 1, true
	f := func(verdict string, code int, members ...*dmtv1.MemberVerification) {
		t.Helper()
		v := abandonUnfinishedMembers(proto.CloneOf(&dmtv1.VerificationResponse{Verdict: client.VerdictRunning, Members: members}), "no progress")
		err := verificationError(v)
		if v.Verdict != verdict || cli.ExitCode(err) != code || !strings.Contains(err.Error(), "member b is not verified (waiting: no progress)") {
			t.Errorf("verdict %s, error %v, exit code %d; want %s, b named, %d", v.Verdict, err, cli.ExitCode(err), verdict, code)
		}
	}
	f(client.VerdictIncomplete, cli.ExitUnavailable, done, stuck)
	f(client.VerdictDamaged, cli.ExitFailure, damaged, stuck)
	f(client.VerdictDiffer, cli.ExitFailure, differs, damaged, stuck)
}
