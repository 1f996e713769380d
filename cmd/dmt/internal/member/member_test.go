package member

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

// A disk that hangs keeps no process that was asked to stop.
func TestShutdown_EndsWithAHangingDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		back := make(chan struct{})
		defer close(back)
		began := time.Now()
		err := runWithTimeout(stopTimeout, func() error { <-back; return nil })
		if took := time.Since(began); took != stopTimeout || cli.ExitCode(err) != cli.ExitFailure {
			t.Errorf("within = %v after %v, want a failure after %v", err, took, stopTimeout)
		}
		if err := runWithTimeout(stopTimeout, func() error { return errors.ErrUnsupported }); !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("within = %v, want the error of what has stopped", err)
		}
	})
}
