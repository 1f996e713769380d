//go:build unix

package certs

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/reload"
)

func TestIdentity_ReadsAPipeOnce(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() }) // the pipe was only read, so a close error does not matter
	if _, err := w.WriteString(strings.Repeat("s", minSecretLength)); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		p, err := OpenSecret(fmt.Sprint("/dev/fd/", r.Fd()))
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(reload.Interval)
		if held := p.currentCredentials(); held.caPool == nil || p.Err() != nil {
			t.Errorf("second read of a pipe: %v, want the first content and no error", p.Err())
		}
	})
}
