// Package clienthook gives the commands and tests of this module access to functions of package client that
// are not part of its API. Package client sets the variables when it is initialised.
package clienthook

// CheckClock makes sure that the next values of recorder, a *client.Recorder, get the present time.
// The client alone does not notice a freeze of the process while it records at a high rate.
//
// A command calls it after each read of its input, where reading the clock costs little beside the
// system call. It is safe for concurrent use, and never waits for the network.
var CheckClock func(recorder any)
