package clienthook

// The tests against real members use these functions. In each, c is a *client.Client.
var (
	// Kill stops c as kill -9 would, except that steps in progress run to completion.
	Kill func(c any) error

	// BeginWith makes c try the given plain-text addresses first, in order. Call it before the first request.
	BeginWith func(c any, addrs ...string)
)
