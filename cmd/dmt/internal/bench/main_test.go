package bench

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestMain(m *testing.M) {
	defer testenv.OwnConfigDir()()
	m.Run()
}
