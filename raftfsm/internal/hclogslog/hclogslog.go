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
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

// slogAdapter implements hclog.Logger. Derived loggers share one rate limiter.
type slogAdapter struct {
	log         *slog.Logger
	name        string
	impliedArgs []any
	rateLimiter *rateLimiter
}

// repeatInterval is the minimum time between two warnings with the same message.
const repeatInterval = 10 * time.Second

// rateLimiter records when each message was last logged. Raft's messages are
// constants, so the map stays small.
type rateLimiter struct {
	mu           sync.Mutex
	lastLoggedAt map[string]time.Time
}

func (l *rateLimiter) allow(msg string) bool {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if last, ok := l.lastLoggedAt[msg]; ok && now.Sub(last) < repeatInterval {
		return false
	}
	l.lastLoggedAt[msg] = now
	return true
}

// New returns a logger that writes to l and adds the attribute from=name.
func New(l *slog.Logger, name string) hclog.Logger {
	return &slogAdapter{log: l.With("from", name), name: name, rateLimiter: &rateLimiter{lastLoggedAt: make(map[string]time.Time)}}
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

func (h *slogAdapter) Log(level hclog.Level, msg string, args ...any) {
	if level == hclog.Off {
		return
	}
	l := slogLevel(level)
	if !h.log.Enabled(context.Background(), l) || l >= slog.LevelWarn && !h.rateLimiter.allow(msg) {
		return
	}
	h.log.Log(context.Background(), l, msg, formatArgs(args)...)
}

// formatArgs renders hclog's lazily formatted values.
func formatArgs(args []any) []any {
	out := make([]any, len(args))
	for i, a := range args {
		if f, ok := a.(hclog.Format); ok && len(f) > 0 {
			if pattern, ok := f[0].(string); ok {
				a = lazyFormat{pattern, f[1:]}
			}
		}
		out[i] = a
	}
	return out
}

type lazyFormat struct {
	pattern string
	args    []any
}

func (l lazyFormat) LogValue() slog.Value {
	return slog.StringValue(fmt.Sprintf(l.pattern, l.args...))
}

func (h *slogAdapter) Trace(msg string, args ...any) { h.Log(hclog.Trace, msg, args...) }
func (h *slogAdapter) Debug(msg string, args ...any) { h.Log(hclog.Debug, msg, args...) }
func (h *slogAdapter) Info(msg string, args ...any)  { h.Log(hclog.Info, msg, args...) }
func (h *slogAdapter) Warn(msg string, args ...any)  { h.Log(hclog.Warn, msg, args...) }
func (h *slogAdapter) Error(msg string, args ...any) { h.Log(hclog.Error, msg, args...) }

func (h *slogAdapter) isEnabled(level hclog.Level) bool {
	return h.log.Enabled(context.Background(), slogLevel(level))
}

func (h *slogAdapter) IsTrace() bool { return h.isEnabled(hclog.Trace) }
func (h *slogAdapter) IsDebug() bool { return h.isEnabled(hclog.Debug) }
func (h *slogAdapter) IsInfo() bool  { return h.isEnabled(hclog.Info) }
func (h *slogAdapter) IsWarn() bool  { return h.isEnabled(hclog.Warn) }
func (h *slogAdapter) IsError() bool { return h.isEnabled(hclog.Error) }

func (h *slogAdapter) ImpliedArgs() []any { return h.impliedArgs }
func (h *slogAdapter) Name() string       { return h.name }

func (h *slogAdapter) With(args ...any) hclog.Logger {
	implied := append(append([]any(nil), h.impliedArgs...), args...)
	return &slogAdapter{log: h.log.With(formatArgs(args)...), name: h.name, impliedArgs: implied, rateLimiter: h.rateLimiter}
}

func (h *slogAdapter) Named(name string) hclog.Logger {
	if h.name != "" {
		name = h.name + "." + name
	}
	return h.ResetNamed(name)
}

func (h *slogAdapter) ResetNamed(name string) hclog.Logger {
	return &slogAdapter{log: h.log, name: name, impliedArgs: h.impliedArgs, rateLimiter: h.rateLimiter}
}

// SetLevel does nothing, because the slog handler determines the level.
func (h *slogAdapter) SetLevel(hclog.Level) {}

func (h *slogAdapter) GetLevel() hclog.Level {
	for _, level := range []hclog.Level{hclog.Trace, hclog.Info} {
		if h.isEnabled(level) {
			return level
		}
	}
	return hclog.Error
}

func (h *slogAdapter) StandardLogger(*hclog.StandardLoggerOptions) *log.Logger {
	return slog.NewLogLogger(h.log.Handler(), slog.LevelInfo)
}

func (h *slogAdapter) StandardWriter(*hclog.StandardLoggerOptions) io.Writer {
	return slog.NewLogLogger(h.log.Handler(), slog.LevelInfo).Writer()
}
