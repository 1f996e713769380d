package testenv

import (
	"flag"
	"os"
)

// ReduceRapidChecks lowers the number of cases for each rapid property from 100 to 20, unless
// DMT_TEST_FULL=1. The flag -rapid.checks and the variable RAPID_CHECKS take precedence. Call it in
// TestMain before the flags are parsed. It panics if the tests do not import rapid.
func ReduceRapidChecks() {
	if Full() || os.Getenv("RAPID_CHECKS") != "" {
		return
	}
	if err := flag.Set("rapid.checks", "20"); err != nil {
		panic(err)
	}
}
