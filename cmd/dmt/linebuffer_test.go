package main

import (
	"bytes"
	"strings"
	"sync"
)

// lineBuffer collects a command's output. If lines is set, it also sends each complete line there.
type lineBuffer struct {
	lines chan string

	mu      sync.Mutex // guards all and partial
	all     bytes.Buffer
	partial string // the last line, until its newline arrives
}

func (b *lineBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.all.Write(p)
	if b.lines == nil {
		return len(p), nil
	}
	b.partial += string(p)
	for {
		line, rest, ok := strings.Cut(b.partial, "\n")
		if !ok {
			return len(p), nil
		}
		b.partial = rest
		select {
		case b.lines <- line:
		default: // drop the line; no test reads more than the channel holds
		}
	}
}

func (b *lineBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.all.String()
}
