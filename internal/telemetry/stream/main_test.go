package stream

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestMain(m *testing.M) {
	testenv.ReduceGC()
	m.Run()
}
