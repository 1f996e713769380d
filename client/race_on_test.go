//go:build race

package client_test

// raceSlowdown is the factor by which producers reduce their rate under the race detector. At the
// full rate they would starve elections.
const raceSlowdown = 10
