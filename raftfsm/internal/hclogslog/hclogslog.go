// Package hclogslog adapts a slog.Logger to the hclog interface of hashicorp/raft.
//
// Levels are lowered. Raft's errors become warnings and are rate-limited, because one
// unreachable member causes several a second. Everything else becomes debug output:
// package raftfsm logs elections and membership changes itself.
package hclogslog

import (
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/distributed-median-tracker/dmt/internal/throttle"
)

// slogAdapter implements hclog.Logger. Derived loggers share one rate limiter.
type slogAdapter struct {
	log         *slog.Logger
	name        string
	impliedArgs []any
	rateLimiter *throttle.Limiter[string] // Raft's messages are constants, so there are few keys
}

// repeatInterval is the minimum time between two warnings with the same message.
const repeatInterval = 10 * time.Second

// New returns a logger that writes to l and adds the attribute from=name.
func New(l *slog.Logger, name string) hclog.Logger {
	return &slogAdapter{log: l.With("from", name), name: name, rateLimiter: new(throttle.Limiter[string])}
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

func (a *slogAdapter) isEnabled(level hclog.Level) bool {
	return a.log.Enabled(context.Background(), slogLevel(level))
}

func (a *slogAdapter) IsTrace() bool { return a.isEnabled(hclog.Trace) }
func (a *slogAdapter) IsDebug() bool { return a.isEnabled(hclog.Debug) }
func (a *slogAdapter) IsInfo() bool  { return a.isEnabled(hclog.Info) }
func (a *slogAdapter) IsWarn() bool  { return a.isEnabled(hclog.Warn) }
func (a *slogAdapter) IsError() bool { return a.isEnabled(hclog.Error) }

func (a *slogAdapter) ImpliedArgs() []any { return a.impliedArgs }
func (a *slogAdapter) Name() string       { return a.name }

func (a *slogAdapter) With(args ...any) hclog.Logger {
	implied := append(append([]any(nil), a.impliedArgs...), args...)
	return &slogAdapter{log: a.log.With(formatArgs(args)...), name: a.name, impliedArgs: implied, rateLimiter: a.rateLimiter}
}

func (a *slogAdapter) Named(name string) hclog.Logger {
	if a.name != "" {
		name = a.name + "." + name
	}
	return a.ResetNamed(name)
}

func (a *slogAdapter) ResetNamed(name string) hclog.Logger {
	return &slogAdapter{log: a.log, name: name, impliedArgs: a.impliedArgs, rateLimiter: a.rateLimiter}
}

// SetLevel does nothing, because the slog handler determines the level.
func (a *slogAdapter) SetLevel(hclog.Level) {}

func (a *slogAdapter) GetLevel() hclog.Level {
	for _, level := range []hclog.Level{hclog.Trace, hclog.Info} {
		if a.isEnabled(level) {
			return level
		}
	}
	return hclog.Error
}

func (a *slogAdapter) StandardLogger(*hclog.StandardLoggerOptions) *log.Logger {
	return slog.NewLogLogger(a.log.Handler(), slog.LevelInfo)
}

func (a *slogAdapter) StandardWriter(*hclog.StandardLoggerOptions) io.Writer {
	return slog.NewLogLogger(a.log.Handler(), slog.LevelInfo).Writer()
}
