package storage

import (
	"flag"
	"log"
	"os"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// TestMain shortens the model tests in a quick run, since each of their checks writes files. The
// flag -rapid.checks and the variable RAPID_CHECKS take precedence.
func TestMain(m *testing.M) {
	if !testenv.Full() && os.Getenv("RAPID_CHECKS") == "" {
		if err := flag.Set("rapid.checks", "20"); err != nil {
			log.Fatal(err)
		}
	}
	m.Run()
}
