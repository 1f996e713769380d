// Package testenv holds the settings that the tests of all packages share.
package testenv

import "os"

// Full reports whether long randomised tests should run all their rounds. This is requested with
// DMT_TEST_FULL=1, which .ci/run sets.
func Full() bool { return os.Getenv("DMT_TEST_FULL") == "1" }

// Rounds returns the number of rounds for a long test: full if DMT_TEST_FULL=1, and otherwise
// quick.
func Rounds(quick, full int) int {
	if Full() {
		return full
	}
	return quick
}
