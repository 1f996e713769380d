package cli

import (
	"bytes"
	"errors"
	"testing"
)

// slowWriter blocks every write until its channel is closed.
type slowWriter struct {
	bytes.Buffer
	unblock chan struct{}
	err     error
}

func (w *slowWriter) Write(p []byte) (int, error) {
	<-w.unblock
	if w.err != nil {
		return 0, w.err
	}
	return w.Buffer.Write(p)
}

func TestAsyncWriter_WaitsOnlyWhenItIsFull(t *testing.T) {
	w := &slowWriter{unblock: make(chan struct{})}
	o := NewAsyncWriter(w)
	part := bytes.Repeat([]byte("0123456789abcdef"), asyncBufferBytes/64)
	for range 4 { // each write is a quarter of the buffer, while the reader is blocked
		if _, err := o.Write(part); err != nil {
			t.Fatal(err)
		}
	}
	close(w.unblock)
	if err := o.Close(); err != nil || w.Len() != 4*len(part) {
		t.Errorf("%d bytes of %d are out, %v", w.Len(), 4*len(part), err)
	}
	if _, err := o.Write(part); err == nil {
		t.Error("Write after Close succeeded")
	}
	broken := &slowWriter{unblock: w.unblock, err: errors.New("broken pipe")}
	o = NewAsyncWriter(broken)
	var err error
	for err == nil { // the error appears once the buffer is full, at the latest
		_, err = o.Write(part)
	}
	if !errors.Is(err, broken.err) || !errors.Is(o.Close(), broken.err) {
		t.Errorf("a broken pipe: %v", err)
	}
}
