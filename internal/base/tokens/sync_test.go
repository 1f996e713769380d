package tokens

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestRequestReset_SyncsAroundTheRename(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		return func() error { return RequestReset(dir, "admin", New()) }
	}, "token-reset.N.partial", "./ [token-reset]")
}

func TestEndReset_SyncsTheRemoval(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		if err := RequestReset(dir, "admin", New()); err != nil {
			t.Fatal(err)
		}
		return func() error { return EndReset(dir) }
	}, "./ []")
}
