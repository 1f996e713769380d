package member

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

// A hung disk does not prevent the process from exiting.
func TestShutdown_EndsWithAHangingDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		back := make(chan struct{})
		defer close(back)
		began := time.Now()
		err := runWithTimeout(stopTimeout, func() error { <-back; return nil })
		if took := time.Since(began); took != stopTimeout || cli.ExitCode(err) != cli.ExitFailure {
			t.Errorf("runWithTimeout = %v after %v, want a failure after %v", err, took, stopTimeout)
		}
		if err := runWithTimeout(stopTimeout, func() error { return errors.ErrUnsupported }); !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("runWithTimeout = %v, want the error of the stop function", err)
		}
	})
}
