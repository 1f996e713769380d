package agent

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestWithTimeoutIfSpooled_WaitsForABacklogInMemory(t *testing.T) {
	for spoolErr, want := range map[error]error{nil: context.DeadlineExceeded, errors.New("full"): nil} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := withTimeoutIfSpooled(t.Context(), time.Second, func() error { return spoolErr })
			defer cancel()

			time.Sleep(time.Minute)
			if got := context.Cause(ctx); !errors.Is(got, want) {
				t.Errorf("with the spool error %v, the context ends with %v, want %v", spoolErr, got, want)
			}
		})
	}
}
