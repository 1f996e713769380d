package member

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestAuditLog_CloseSyncs(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		l, err := OpenAuditLog(filepath.Join(dir, "audit.log"))
		if err != nil {
			t.Fatal(err)
		}

		if _, err := fmt.Fprintln(l, "line"); err != nil {
			t.Fatal(err)
		}
		return l.Close
	}, "audit.log")
}

func TestAuditLog_RotationSyncs(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		l, err := OpenAuditLog(filepath.Join(dir, "audit.log"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })

		if _, err := fmt.Fprintln(l, "line"); err != nil {
			t.Fatal(err)
		}
		return l.open
	}, "audit.log")
}
