// Package testenv holds the settings that the tests of all packages share.
package testenv

import "os"

// Full reports whether long sweeps run all their rounds. Setting DMT_TEST_FULL
// to 1 requests that, as .ci/run does.
func Full() bool { return os.Getenv("DMT_TEST_FULL") == "1" }

// Rounds returns the size of a sweep: full if Full reports true, else quick.
func Rounds(quick, full int) int {
	if Full() {
		return full
	}
	return quick
}
