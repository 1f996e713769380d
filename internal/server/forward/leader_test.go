package forward

import (
	"testing"
	"testing/synctest"
	"time"
)

// A transfer without a target takes a newer Since for its own success.
func TestLeaderTracker_KeepsSinceAcrossAPauseOfTheSameLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l leaderTracker
		began := time.Now()
		for i, step := range []struct {
			id   string
			want time.Duration
		}{{"a", 0}, {"", 1}, {"a", 0}, {"b", 3}, {"", 4}, {"a", 5}} {
			l.setLeader(step.id, step.id)
			if got := l.currentLeader().Since.Sub(began); got != step.want*time.Second {
				t.Errorf("step %d: the leader %q began after %v, want %v", i, step.id, got, step.want*time.Second)
			}
			time.Sleep(time.Second)
		}
	})
}
