package clustertest

import (
	"bytes"
	"sync"
)

// maxLogLines is the number of lines of each member's log that are shown when a test fails.
const maxLogLines = 200

// logTail keeps the last lines of a member's log. Members cannot log to testing.T, because they may
// log after the test has ended.
type logTail struct {
	mu    sync.Mutex // guards lines
	lines [][]byte
}

// Write stores p as one line, since slog writes one line per call.
func (l *logTail) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.lines) == maxLogLines {
		l.lines = l.lines[1:]
	}
	l.lines = append(l.lines, bytes.Clone(p))
	return len(p), nil
}

func (l *logTail) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(bytes.Join(l.lines, nil))
}
