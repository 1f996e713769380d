package client

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// A backup may take any time, but the wait for it to start is limited.
func TestBackup_TimesOutIfItDoesNotStart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, w := newTestClient(t, Options{})
		w.setFaults(func(string, string) fault { return lostRequest })
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		began := time.Now()
		if _, err := c.Backup(ctx, io.Discard, window.Linearizable, nil); !errors.Is(err, ErrUnavailable) || time.Since(began) > callTimeout+time.Second {
			t.Errorf("Backup = %v after %v, want ErrUnavailable after %v", err, time.Since(began), callTimeout)
		}
	})
}
