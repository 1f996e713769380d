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

// However long a backup may take, a cluster that does not begin is not waited for.
func TestBackup_GivesUpOnACluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, w := newTest(t, Options{})
		w.make(func(string, string) trouble { return lost })
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		began := time.Now()
		if _, err := c.Backup(ctx, io.Discard, window.Linearizable, nil); !errors.Is(err, ErrUnavailable) || time.Since(began) > callTimeout+time.Second {
			t.Errorf("Backup = %v after %v, want ErrUnavailable after %v", err, time.Since(began), callTimeout)
		}
	})
}
