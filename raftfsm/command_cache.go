package raftfsm

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/commandid"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// The response to an admin command, such as a delete, can be lost in the network or with its
// leader. The client then retries, possibly at another leader, and the retry finds nothing left to
// do.
//
// To report a useful result anyway, every member caches the last commands that it applied. A retry
// carries the time since the first attempt, and its response combines the results of all matching
// commands since then. The cache never affects the state, so it can stay in memory and match
// commands by content.
//
// The results of deletes, quarantines and releases are summed, so a similar command must not pass
// for an attempt. Their entries therefore carry a command ID. It also identifies an attempt that the
// leader has logged with another reading of its selector.

// firstAttemptContextKey is the context key for the time of the first attempt of a retried command.
type firstAttemptContextKey struct{}

// Repeated marks ctx as the retry of an admin command. The argument since is the time that has
// passed since the first attempt. Delete, Quarantine, Remove and SetClock then include the effects
// of earlier attempts in their results.
func Repeated(ctx context.Context, since time.Duration) context.Context {
	return context.WithValue(ctx, firstAttemptContextKey{}, time.Now().Add(-since))
}

// IsRepeated reports whether ctx was marked as a retry by Repeated.
func IsRepeated(ctx context.Context) bool { return ctx.Value(firstAttemptContextKey{}) != nil }

// appliedCommand is an admin command in the command cache.
type appliedCommand struct {
	cacheKey                 string       // the command's kind and arguments as text; a retry has the same key
	commandID                commandid.ID // commandid.None if the entry has none
	index                    uint64
	clockMs                  int64            // log clock when the command was applied
	appliedAt                time.Time        // on this member
	span                     window.Span      // of a delete or quarantine, as logged
	deleteOrQuarantineResult *storage.Removal // result of a delete or quarantine; nil for other commands
}

// Cache keys omit the command's time span, because a span such as "the last hour" differs between
// the attempts of one command.

func deleteCacheKey(d *storage.Deletion) string {
	return fmt.Sprintf("delete %q %q", d.Metric, d.Nodes)
}
func quarantineCacheKey(q *storage.Quarantine) string {
	return fmt.Sprintf("quarantine %q %q %t %q %q", q.Metric, q.Nodes, q.Release, q.Reason, q.By)
}
func setClockCacheKey(toMs int64) string    { return fmt.Sprint("clock ", toMs) }
func removeMemberCacheKey(id string) string { return fmt.Sprintf("remove %q", id) }

const (
	maxCachedCommands = 32 // capacity of the command cache

	// retrySearchMargin is how far before a command's first attempt a retry searches the cache. The
	// margin allows for network latency and for a log clock that lags.
	retrySearchMargin = tickInterval + time.Second
)

// commandCache holds the admin commands that this member applied most recently, with their results.
type commandCache struct {
	clockMs func() int64 // returns the log clock

	mu                 sync.Mutex // guards the fields below
	commands           []appliedCommand
	recordingStartedAt time.Time // commands applied before this time may be missing from the cache
}

// markEarlierCommandsUnknown records that the cache may lack commands that were applied up to now,
// as after a start or a snapshot install. It keeps the cached commands.
func (c *commandCache) markEarlierCommandsUnknown() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recordingStartedAt = time.Now()
}

func (c *commandCache) add(o appliedCommand) {
	c.mu.Lock()
	defer c.mu.Unlock()
	o.appliedAt = time.Now()
	c.commands = append(c.commands, o)
	c.commands = c.commands[max(0, len(c.commands)-maxCachedCommands):]
}

// recordEntry caches an applied entry if it is an admin command that was not rejected.
func (c *commandCache) recordEntry(e *storage.Entry, id commandid.ID, outcomes []storage.Outcome) {
	o := appliedCommand{commandID: id, index: e.Index, clockMs: e.ClockMs}
	switch e.Kind {
	case storage.KindDelete:
		o.cacheKey = deleteCacheKey(e.Deletion)
		o.span = e.Deletion.Span
	case storage.KindQuarantine:
		o.cacheKey = quarantineCacheKey(e.Quarantine)
		o.span = e.Quarantine.Span
	case storage.KindSetClock:
		o.cacheKey = setClockCacheKey(e.SetMs)
	default:
		return
	}
	if len(outcomes) > 0 {
		o.deleteOrQuarantineResult = outcomes[0].Removal
	}
	if r := o.deleteOrQuarantineResult; r == nil || !r.Refused && !r.Full {
		c.add(o)
	}
}

// recordRemovedMembers compares the member IDs before and after a configuration change. It caches a
// "remove member" command for each ID that the change removed.
func (c *commandCache) recordRemovedMembers(before, after []raft.Server, index uint64) {
	for _, s := range before {
		if id := roster.MemberID(s.ID); roster.Index(after, id) < 0 {
			c.add(appliedCommand{cacheKey: removeMemberCacheKey(id), index: index, clockMs: c.clockMs()})
		}
	}
}

// earlierAttempts looks up the earlier attempts of a retried command in the cache. It
// considers only log entries before the given index. The result incomplete is true if the cache may
// lack some attempts. If ctx is not marked as a retry, it returns nil.
func (c *commandCache) earlierAttempts(ctx context.Context, key string, index uint64) (done []appliedCommand, incomplete bool) {
	began, ok := ctx.Value(firstAttemptContextKey{}).(time.Time)
	if !ok {
		return nil, false
	}
	since := time.Since(began) // the retry may have waited long for the first attempt to finish
	from := c.clockMs() - (since + retrySearchMargin).Milliseconds()

	id := commandid.FromContext(ctx)
	isAttempt := func(o appliedCommand) bool {
		if id != commandid.None && o.commandID != commandid.None {
			return o.commandID == id
		}
		return o.cacheKey == key && o.clockMs >= from
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	done = slices.DeleteFunc(slices.Clone(c.commands), func(o appliedCommand) bool { return o.index >= index || !isAttempt(o) })
	return done, !c.recordingStartedAt.Before(began)
}

// findCoveringAttempt returns a delete or quarantine that has done all the work of a retried one: it is one
// of its attempts, was logged after the first one began, and covers the span that was requested then.
func (c *commandCache) findCoveringAttempt(ctx context.Context, key string, requested window.Span, now time.Time) (appliedCommand, bool) {
	began, ok := ctx.Value(firstAttemptContextKey{}).(time.Time)
	if !ok {
		return appliedCommand{}, false
	}

	// There is no margin, because an earlier command would leave the values that arrived after it.
	first := time.UnixMilli(max(now.UnixMilli(), c.clockMs())).Add(-time.Since(began))
	span, err := requested.At(first)
	attempts, _ := c.earlierAttempts(ctx, key, math.MaxUint64)
	for _, a := range slices.Backward(attempts) {
		// Neither time suffices alone: the log clock may stand still, and a member may apply an entry late.
		isLater := a.clockMs >= first.UnixMilli() && !a.appliedAt.Before(began)
		if err == nil && isLater && a.span.From <= span.From && span.To <= a.span.To {
			return a, true
		}
	}
	return appliedCommand{}, false
}

// isRetryOfAppliedCommand reports whether ctx is a retry and an earlier attempt of the command is
// in the cache.
func (c *commandCache) isRetryOfAppliedCommand(ctx context.Context, key string) bool {
	done, _ := c.earlierAttempts(ctx, key, math.MaxUint64)
	return len(done) > 0
}
