package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

const (
	// Waits between tries are random, between nothing and a bound that doubles
	// from backoffFirst to backoffMost: a fleet that lost its cluster at one
	// moment comes back spread over time.
	backoffFirst = 100 * time.Millisecond
	backoffMost  = 10 * time.Second

	// backoffDenied bounds the wait of a batch while the cluster does not take the
	// client's token. Longer costs the cluster less for clients that are forgotten with
	// an old token; shorter delivers sooner once the token is right.
	backoffDenied = time.Minute

	// backoffAsked bounds the wait of a call that somebody waits for.
	backoffAsked = time.Second

	// hurried bounds a wait that Flush, or a success elsewhere, cuts short.
	hurried = 250 * time.Millisecond
)

// firstTry is the key of a context for when a call was tried first, which members are
// told when it is tried again.
type firstTry struct{}

// errEnded says that the context ended before the fate was known.
var errEnded = errors.New("gave up")

// policy says how a call is repeated. The zero value repeats for ever.
type policy struct {
	asked    bool  // somebody waits: short waits, longer tries after a time-out
	stubborn bool  // a refusal is tried again, too
	doubt    *bool // set once a try may have worked that was not answered
}

// attempt calls f, at one member after the other, until it is answered, refused
// for good, or ctx ends. The error then holds errEnded and that of the last try.
func attempt[R any](ctx context.Context, c *Client, p policy, f func(context.Context, *member) (R, error)) (R, error) {
	var zero R
	strange, slow, redirects, unheard, denials := 0, 0, 0, 0, 0
	began := time.Now()
	var last error
	for try := 0; ; try++ {
		if ctx.Err() != nil {
			return zero, ended(ctx, last)
		}
		m, home := c.members.pick(), false
		if !p.asked && try == 0 {
			m, home = c.members.goHome(m)
		}
		timeout := c.options.Timeout
		if p.asked {
			timeout <<= min(slow, 3)
		}
		within, cancel := context.WithTimeout(ctx, timeout)
		if p.asked && try > 0 {
			within = context.WithValue(within, firstTry{}, began)
		}
		res, err := f(within, m)
		cancel()
		j := judge(err)
		if denials > 0 && !p.asked && (err == nil || j.fate == refused) {
			c.letIn()
		}
		if err == nil {
			c.succeeded()
			if home {
				c.members.use(m)
			}
			return res, nil
		}
		if ctx.Err() != nil {
			c.doubt(p, j)
			return zero, ended(ctx, err)
		}
		last = err
		// One member may be of another cluster, of another version, or hold a
		// damaged record. When all say so, it is the answer.
		ownFault := j.reason == api.ReasonClusterID || p.asked && ofOneMember(err)
		if ownFault {
			strange++
		}
		if (ownFault && strange >= len(c.members.list) || !ownFault && j.fate == refused) && !p.stubborn {
			return zero, err
		}
		c.doubt(p, j)
		c.failed(err, p)
		if j.fate == denied {
			denials++
			c.reportDenial(err, p, denials)
		}
		if connect.CodeOf(err) == connect.CodeDeadlineExceeded {
			slow++
		}
		if j.leader != "" && c.members.follow(m, j.leader) {
			if redirects++; redirects <= 2 {
				continue // at once: nobody is overloaded or away
			}
			redirects = 0
		} else if connect.CodeOf(err) != connect.CodeResourceExhausted || j.reason == api.ReasonTooMany {
			c.members.failed(m)
			if notHeard(err) {
				if unheard++; unheard%len(c.members.list) != 0 {
					continue // at once: one member is down, not the cluster
				}
			}
		}
		c.pause(ctx, p, try, j)
	}
}

// ended is the error of a call whose time is up, with that of the last try, if any.
func ended(ctx context.Context, last error) error {
	if last == nil {
		return fmt.Errorf("%w: %w", errEnded, context.Cause(ctx))
	}
	return fmt.Errorf("%w: %w; last try: %w", errEnded, context.Cause(ctx), last)
}

// ofOneMember says that another member may well answer better.
func ofOneMember(err error) bool {
	switch connect.CodeOf(err) {
	case connect.CodeUnimplemented, connect.CodeInternal, connect.CodeDataLoss,
		connect.CodeUnauthenticated, connect.CodePermissionDenied:
		return true
	}
	d, _ := api.FromError(err)
	return d.GetReason() == api.ReasonMemberTooOld
}

func (c *Client) doubt(p policy, j judgement) {
	if p.doubt != nil && j.fate == again {
		*p.doubt = true
	}
}

// pause waits before try+1, at least as long as the cluster asked for.
func (c *Client) pause(ctx context.Context, p policy, try int, j judgement) {
	most, least := backoffMost, j.wait
	switch {
	case p.asked:
		most = backoffAsked
	case j.fate == denied:
		most = backoffDenied
	}
	bound := min(most, backoffFirst<<min(try, 20))
	timer := time.NewTimer(least + time.Duration(c.random()*float64(bound)))
	defer timer.Stop()

	c.mu.Lock()
	hurry := c.hurry
	c.mu.Unlock()
	if least > 0 {
		hurry = nil // what the cluster asks for is not cut short
	}
	select {
	case <-timer.C:
		return
	case <-ctx.Done():
		return
	case <-hurry:
	}
	short := time.NewTimer(time.Duration(c.random() * float64(hurried)))
	defer short.Stop()
	select {
	case <-timer.C:
	case <-short.C:
	case <-ctx.Done():
	}
}

// hurryUp cuts the waits between tries short. c.mu is held.
func (c *Client) hurryUp() {
	close(c.hurry)
	c.hurry = make(chan struct{})
}

// failed keeps the error of a try for those who ask why nothing moves.
func (c *Client) failed(err error, p policy) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stats.Retries++
	switch {
	case judge(err).fate != denied:
		if c.failure == nil {
			c.log.Warn("cluster does not answer, trying again", "error", err)
		}
		c.failure = err
	case p.asked: // who asks is told
	default:
		// Questions may be answered meanwhile, so only values tell when this is over.
		if c.denied == nil {
			c.log.Warn("cluster does not let this client count, keeping its values and trying again", "error", err)
		}
		c.denied = err
	}
}

// reportDenial calls OnDenied for the nth denial of a background request. A single member
// may not know a new token yet, so each of them gets a try first.
func (c *Client) reportDenial(err error, p policy, n int) {
	if !p.asked && n >= len(c.members.list) && c.options.OnDenied != nil {
		c.options.OnDenied(err)
	}
}

// letIn says that the cluster takes values that it did not let this client count before.
func (c *Client) letIn() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.denied != nil {
		c.denied = nil
		c.log.Info("cluster lets this client count again")
		c.hurryUp()
	}
}

func (c *Client) succeeded() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failure != nil {
		c.failure = nil
		c.log.Info("cluster answers again")
		c.hurryUp()
	}
}
