package raftfsm

import (
	"fmt"
	"hash"
	"hash/fnv"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

// simLogLines is how many log lines of each member a failure prints. DMT_TEST_LOG=1 prints all.
const simLogLines = 25

// simTimeFormat is the format of fake time, which starts at midnight.
const simTimeFormat = "04:05.000000"

// simTrace records a simulation: a hash of all its events, and the last lines of each log.
type simTrace struct {
	mu     sync.Mutex // guards the fields below
	events hash.Hash64
	logs   map[string][]string
}

func newSimTrace() *simTrace { return &simTrace{events: fnv.New64a(), logs: make(map[string][]string)} }

// record adds an event and its time to the hash.
func (t *simTrace) record(event ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	fmt.Fprintln(t.events, time.Now().UnixNano(), event)
}

func (t *simTrace) sum() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.events.Sum64()
}

// logger returns a logger that writes to the named log. Only its messages count as events, because
// attributes contain temporary paths.
func (t *simTrace) logger(name string) *slog.Logger {
	replace := func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.MessageKey {
			t.record(name, a.Value)
		}
		if a.Value.Kind() == slog.KindTime {
			return slog.String(a.Key, a.Value.Time().UTC().Format(simTimeFormat))
		}
		return a
	}
	return slog.New(slog.NewTextHandler(simLogWriter{t, name}, &slog.HandlerOptions{Level: slog.LevelDebug, ReplaceAttr: replace}))
}

type simLogWriter struct {
	trace *simTrace
	name  string
}

func (w simLogWriter) Write(line []byte) (int, error) {
	w.trace.mu.Lock()
	defer w.trace.mu.Unlock()
	lines := append(w.trace.logs[w.name], string(line))
	w.trace.logs[w.name] = lines[max(0, len(lines)-simLogLines):]
	if os.Getenv("DMT_TEST_LOG") != "" {
		return os.Stderr.Write(line)
	}
	return len(line), nil
}

// lastLines returns the end of every log.
func (t *simTrace) lastLines() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(t.logs)) {
		fmt.Fprintf(&b, "last log lines of %s:\n  %s", name, strings.Join(t.logs[name], "  "))
	}
	return b.String()
}
