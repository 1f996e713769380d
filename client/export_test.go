package client

// Kill stops a client as kill -9 would, except that steps in progress run to completion.
func Kill(c *Client) { kill(c) }

// BeginWith makes addr the client's preferred member.
func BeginWith(c *Client, addr string) { beginWith(c, addr) }
