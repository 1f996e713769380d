//go:build race

package integration

// raceSlowdown is the factor by which producers reduce their rate under the race detector. At the
// full rate they would starve elections.
const raceSlowdown = 10
