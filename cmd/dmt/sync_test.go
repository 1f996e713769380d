package main

import (
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// The members of "dmt local" find this directory in place, so they do not sync its parent.
func TestLocal_SyncsANewDirectory(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		a := &localArgs{dir: filepath.Join(dir, "data")}
		return func() error { return a.saveAddresses(savedAddresses{}) }
	}, "./ [data]")
}
