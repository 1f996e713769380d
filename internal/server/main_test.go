package server_test

import (
	"testing"

	"go.uber.org/goleak"
)

// TestMain fails if a test leaks a goroutine of a server or a connection.
func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m)
}
