package client

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/clienthook"
)

func init() {
	clienthook.CheckClock = func(recorder any) {
		s := recorder.(*Recorder).sender
		s.rotateBucketIfOverdue(s.now())
	}
	clienthook.Kill = func(c any) error { return kill(c.(*Client)) }
	clienthook.BeginWith = func(c any, addrs ...string) { beginWith(c.(*Client), addrs...) }
}

func kill(c *Client) error {
	c.sender.mu.Lock()
	c.sender.closed = true
	c.sender.cancel()
	c.sender.mu.Unlock()
	c.sender.wg.Wait()

	// The operating system would close the connections and files of the process.
	c.conn.transport.close()
	if c.sender.spool == nil {
		return nil
	}
	return c.sender.spool.store.Close()
}

func beginWith(c *Client, addrs ...string) {
	// As an unsigned number, the -1 of an unlisted member sorts last.
	place := func(m *member) uint {
		return uint(slices.IndexFunc(addrs, func(a string) bool { return m.baseURL == "http://"+a }))
	}
	slices.SortStableFunc(c.conn.members.members, func(x, y *member) int { return cmp.Compare(place(x), place(y)) })
}
