package server_test

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// TestMain fails if a test leaks a goroutine of a server or a connection.
func TestMain(m *testing.M) {
	testenv.ReduceGC()
	goleak.VerifyTestMain(m)
}
