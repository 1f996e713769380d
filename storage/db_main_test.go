package storage

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// TestMain shortens the model tests in a quick run, since each of their checks writes files.
func TestMain(m *testing.M) {
	testenv.ReduceRapidChecks()
	testenv.KeepTempDirsInMemory()
	testenv.SkipSyncs()
	testenv.ReduceGC()
	m.Run()
}
