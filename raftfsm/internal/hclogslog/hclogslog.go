// Package hclogslog adapts a slog.Logger to the hclog interface of hashicorp/raft.
//
// Levels are lowered. Raft's errors become warnings and are rate-limited, because one
// unreachable member causes several a second. Everything else becomes debug output:
// package raftfsm logs elections and membership changes itself.
package hclogslog

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
)

// slogAdapter implements the methods of hclog.Logger that Raft calls. Derived loggers share one rate
// limiter.
type slogAdapter struct {
	hclog.Logger // a null logger, for the other methods

	log         *slog.Logger
	rateLimiter *throttle.Limiter[string] // Raft's messages are constants, so there are few keys
}

// repeatInterval is the minimum time between two warnings with the same message.
const repeatInterval = 10 * time.Second

// New returns a logger that writes to l and adds the attribute from=name.
func New(l *slog.Logger, name string) hclog.Logger {
	return &slogAdapter{Logger: hclog.NewNullLogger(), log: l.With("from", name), rateLimiter: new(throttle.Limiter[string])}
}

func slogLevel(level hclog.Level) slog.Level {
	switch level {
	case hclog.Error:
		return slog.LevelWarn
	case hclog.Warn, hclog.Info:
		return slog.LevelDebug
	default:
		return slog.LevelDebug - 4
	}
}

func (a *slogAdapter) Log(level hclog.Level, msg string, args ...any) {
	if level == hclog.Off {
		return
	}
	l := slogLevel(level)
	if !a.log.Enabled(context.Background(), l) || l >= slog.LevelWarn && !a.rateLimiter.Allow(msg, repeatInterval) {
		return
	}
	a.log.Log(context.Background(), l, msg, formatArgs(args)...)
}

// formatArgs renders hclog's lazily formatted values.
func formatArgs(args []any) []any {
	out := make([]any, len(args))
	for i, a := range args {
		if f, ok := a.(hclog.Format); ok && len(f) > 0 {
			if pattern, ok := f[0].(string); ok {
				a = lazyFormattedValue{pattern, f[1:]}
			}
		}
		out[i] = a
	}
	return out
}

type lazyFormattedValue struct {
	pattern string
	args    []any
}

func (l lazyFormattedValue) LogValue() slog.Value {
	return slog.StringValue(fmt.Sprintf(l.pattern, l.args...))
}

func (a *slogAdapter) Trace(msg string, args ...any) { a.Log(hclog.Trace, msg, args...) }
func (a *slogAdapter) Debug(msg string, args ...any) { a.Log(hclog.Debug, msg, args...) }
func (a *slogAdapter) Info(msg string, args ...any)  { a.Log(hclog.Info, msg, args...) }
func (a *slogAdapter) Warn(msg string, args ...any)  { a.Log(hclog.Warn, msg, args...) }
func (a *slogAdapter) Error(msg string, args ...any) { a.Log(hclog.Error, msg, args...) }

func (a *slogAdapter) With(args ...any) hclog.Logger {
	return &slogAdapter{Logger: a.Logger, log: a.log.With(formatArgs(args)...), rateLimiter: a.rateLimiter}
}
