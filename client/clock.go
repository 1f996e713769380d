package client

import (
	"cmp"
	"context"
	"fmt"
	"time"
)

// register adds the account of a recorder or tracker, and starts the ticker goroutine on first use.
// It returns false if the client is closed.
func (c *Client) register(a *account) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return false
	}
	now := time.Now()
	if !c.tickerStarted {
		c.tickerStarted = true
		c.openBucket = bucketOf(now)
		c.openBucketAtomic.Store(c.openBucket)
		c.jitter = c.random()
		c.wg.Go(c.runTicker)
	}
	a.nextFlush = c.nextFlushTime(a.flushEvery, now)
	c.accounts[a] = struct{}{}
	select {
	case c.wakeTicker <- struct{}{}:
	default:
	}
	return true
}

// unregister marks the account of a closed recorder or tracker for removal once all its deltas are
// resolved.
func (c *Client) unregister(a *account) {
	c.mu.Lock()
	defer c.mu.Unlock()
	a.retired = true
	c.removeClosedAccounts()
}

// removeClosedAccounts removes the accounts that are closed and have no unresolved deltas. The
// caller holds Client.mu.
func (c *Client) removeClosedAccounts() {
	for a := range c.accounts {
		if a.retired && len(a.held) == 0 && len(a.sealGroups()) == 0 {
			delete(c.accounts, a)
		}
	}
}

// listAccounts returns all registered accounts. The caller holds Client.mu.
func (c *Client) listAccounts() []*account {
	list := make([]*account, 0, len(c.accounts))
	for a := range c.accounts {
		list = append(list, a)
	}
	return list
}

// bucketOf returns the start of the bucket that contains t. It equals window.Width.Floor, but is
// faster because the width is a constant.
func bucketOf(t time.Time) int64 {
	s := t.Unix()
	into := s % bucketSeconds
	if into < 0 {
		into += bucketSeconds
	}
	return s - into
}

// nextFlushTime returns the end of the flush interval that contains now, plus jitter. Without
// jitter, all clients with synchronised clocks would send at once. The caller holds Client.mu.
func (c *Client) nextFlushTime(every time.Duration, now time.Time) time.Time {
	into := time.Duration(now.UnixNano() % int64(every))
	if into < 0 {
		into += every
	}
	return now.Add(every - into + time.Duration(c.jitter*jitterFraction*float64(every)))
}

// runTicker is the goroutine that rotates buckets and starts periodic flushes.
func (c *Client) runTicker() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		timer.Reset(c.tick())
		select {
		case <-c.ctx.Done():
			return
		case <-timer.C:
		case <-c.wakeTicker:
		}
	}
}

// tick rotates the bucket if it has ended and flushes the accounts that are due. It returns the
// time until the next tick.
func (c *Client) tick() time.Duration {
	now := time.Now()
	c.rotate(bucketOf(now))

	c.drainMu.Lock()
	c.mu.Lock()
	open := c.openBucket
	var due []*account
	for a := range c.accounts {
		if !a.nextFlush.After(now) {
			due = append(due, a)
		}
	}
	c.mu.Unlock()
	for _, a := range due {
		if a.flushEvery < bucketSeconds*time.Second {
			c.drain(a, open)
		} else if r, ok := a.source.(*Recorder); ok {
			// The ended bucket has been held here for the jitter delay. Merge in the values that
			// Locals have flushed into it since.
			out := newDeltaList(a)
			out.late = true
			r.drainExplicit(out.emit)
			c.enqueue(out)
		}
	}
	c.drainMu.Unlock()

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, a := range due {
		a.releaseHeld()
		a.nextFlush = c.nextFlushTime(a.flushEvery, now)
	}
	c.expireSpooled(now)
	c.dispatch()
	c.removeClosedAccounts()
	next := time.Unix(open+bucketSeconds, 0)
	for a := range c.accounts {
		if a.nextFlush.Before(next) {
			next = a.nextFlush
		}
	}
	return max(0, next.Sub(now))
}

// rotate makes the bucket that begins at start the current one, and drains the previous bucket. It
// does nothing if the bucket is already current.
func (c *Client) rotate(start int64) {
	c.drainMu.Lock()
	defer c.drainMu.Unlock()
	c.mu.Lock()
	old := c.openBucket
	c.openBucket = start
	c.openBucketAtomic.Store(start)
	accounts := c.listAccounts()
	if old != start {
		c.jitter = c.random()
	}
	c.mu.Unlock()
	if old == start {
		return
	}
	for _, a := range accounts {
		c.drain(a, old)
	}
}

// drain encodes and queues a source's values: its current bucket, which begins at start, and its
// explicit-time buckets. The caller holds Client.drainMu.
func (c *Client) drain(a *account, start int64) {
	out := newDeltaList(a)
	a.source.drain(start, out.emit)
	c.enqueue(out)
}

// flush sends the accounts' values, waits until they are resolved, and returns the losses since the
// last flush.
func (c *Client) flush(ctx context.Context, accounts []*account) error {
	unsent := c.sendAndWait(ctx, accounts)
	lost := c.takeLosses(accounts)
	if unsent == nil { // a nil *UnsentError would be a non-nil error
		return lost
	}
	return joinErrors(unsent, lost)
}

// sendAndWait sends the accounts' values and waits until they are acknowledged or lost. It returns
// nil unless ctx ends or the client is closed first.
func (c *Client) sendAndWait(ctx context.Context, accounts []*account) *UnsentError {
	c.drainMu.Lock()
	c.mu.Lock()
	open := c.openBucket
	c.mu.Unlock()
	for _, a := range accounts {
		c.drain(a, open)
	}
	c.drainMu.Unlock()

	c.mu.Lock()
	var waits []*flushGroup
	for _, a := range accounts {
		a.releaseHeld()
		waits = append(waits, a.sealGroups()...)
	}
	c.dispatch()
	if len(waits) > 0 {
		c.shortenBackoffs()
	}
	c.mu.Unlock()

	for _, e := range waits {
		select {
		case <-e.done:
			continue
		default: // check first, so that a finished group wins over an expired ctx
		}
		select {
		case <-e.done:
		case <-ctx.Done():
			return c.unsentError(accounts, context.Cause(ctx))
		case <-c.ctx.Done():
			return c.unsentError(accounts, ErrClosed)
		}
	}
	return nil
}

// takeLosses returns the accounts' losses since the last call.
func (c *Client) takeLosses(accounts []*account) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	var all losses
	for _, a := range accounts {
		for _, e := range a.newLosses {
			all.add(e)
		}
		a.newLosses = nil
	}
	c.removeClosedAccounts()
	return all.err()
}

// unsentError returns an error that sums up the accounts' unresolved values.
func (c *Client) unsentError(accounts []*account, cause error) *UnsentError {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := &UnsentError{Batches: uint64(c.inFlight), Err: cause}
	for _, a := range accounts {
		for _, p := range a.groups {
			e.Values += p.values
		}
	}
	// Prefer an authorisation error: the other one may concern just one member that is down.
	if last := cmp.Or(c.deniedErr, c.lastErr); last != nil && classify(cause).outcome != outcomeDenied {
		e.Err = fmt.Errorf("%w; last try: %w", cause, wrapNoLeader(last))
	}
	return e
}
