//go:build !race

package client_test

const raceSlowdown = 1
