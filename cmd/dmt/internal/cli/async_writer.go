package cli

import (
	"errors"
	"io"
	"sync"
)

// asyncBufferBytes limits the output that is buffered for a slow reader, such as a pager. Without a
// buffer, the member would abort the query as too slow. The buffer holds about 200,000 results.
const asyncBufferBytes = 32 << 20

// AsyncWriter is an asynchronous writer that buffers up to asyncBufferBytes. It must be closed;
// Close waits until everything is written.
type AsyncWriter struct {
	to         io.Writer
	writerDone sync.WaitGroup

	mu      sync.Mutex // guards the fields below
	changed sync.Cond
	pending []byte
	closed  bool
	err     error // first error from the underlying writer
}

// NewAsyncWriter returns an AsyncWriter that wraps the given writer.
func NewAsyncWriter(to io.Writer) *AsyncWriter {
	o := &AsyncWriter{to: to}
	o.changed.L = &o.mu
	o.writerDone.Go(o.run)
	return o
}

// Write queues p. It blocks only while the buffer is full.
func (o *AsyncWriter) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.err == nil && !o.closed && len(o.pending) >= asyncBufferBytes {
		o.changed.Wait()
	}
	switch {
	case o.err != nil:
		return 0, o.err
	case o.closed:
		return 0, errors.New("write to a closed output buffer")
	}
	o.pending = append(o.pending, p...)
	o.changed.Broadcast()
	return len(p), nil
}

// Close waits until all queued data is written, and returns any write error.
func (o *AsyncWriter) Close() error {
	o.mu.Lock()
	o.closed = true
	o.changed.Broadcast()
	o.mu.Unlock()
	o.writerDone.Wait()
	return o.err
}

func (o *AsyncWriter) run() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.err == nil {
		for len(o.pending) == 0 && !o.closed {
			o.changed.Wait()
		}
		if len(o.pending) == 0 {
			return
		}
		next := o.pending
		o.pending = nil
		o.mu.Unlock()
		_, err := o.to.Write(next)
		o.mu.Lock()
		o.err = err
		o.changed.Broadcast()
	}
}
