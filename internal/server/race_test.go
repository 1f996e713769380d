//go:build race

package server_test

// raceDetector is true under the race detector, which empties sync.Pools at random and so makes
// memory measurements meaningless.
const raceDetector = true
