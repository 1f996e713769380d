package progress

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestWithTimeout_CountsFromTheLastProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		ctx, cancel := WithTimeout(t.Context(), 4*time.Second, func() time.Time {
			if time.Since(began) > 11*time.Second {
				return time.Time{}
			}
			return time.Now()
		})
		defer cancel()
		child, cancelChild := context.WithCancel(ctx)
		defer cancelChild()

		<-child.Done()
		if took := time.Since(began); took != 15*time.Second || !errors.Is(child.Err(), context.DeadlineExceeded) {
			t.Errorf("a derived context ends with %v after %v, want a timeout after 15s", child.Err(), took)
		}
	})
}
