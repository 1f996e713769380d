package cli

import (
	"bufio"
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"sync"
)

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// ReaderUntil wraps in so that reads fail once ctx ends. A read from a terminal or pipe cannot be
// cancelled, so its goroutine is abandoned until the process exits. Nothing is read before the
// first call to Read, because in may hold further commands for the shell.
func ReaderUntil(ctx context.Context, in io.Reader) io.Reader {
	return newCancellableReader(ctx, func() (io.ReadCloser, error) { return io.NopCloser(in), nil })
}

// FileUntil returns a reader of the named file whose reads fail once ctx ends. The first Read opens
// the file, because opening a named pipe blocks until it has a writer.
func FileUntil(ctx context.Context, name string) io.Reader {
	return newCancellableReader(ctx, func() (io.ReadCloser, error) { return os.Open(name) })
}

func newCancellableReader(ctx context.Context, open func() (io.ReadCloser, error)) io.Reader {
	r, w := io.Pipe()
	begin := sync.OnceFunc(func() {
		context.AfterFunc(ctx, func() { _ = w.CloseWithError(ctx.Err()) }) // CloseWithError always returns nil
		go func() {
			in, err := open()
			if err == nil {
				_, err = io.Copy(w, in)
				err = errors.Join(err, in.Close())
			}
			_ = w.CloseWithError(err)
		}()
	})
	return readerFunc(func(p []byte) (int, error) {
		begin()
		return r.Read(p)
	})
}

// EachLine calls f for each line of in, with surrounding space trimmed. A line longer than maxBytes
// is truncated and passed with whole set to false. A line interrupted by a read error is dropped,
// because a truncated number would parse as a different number.
func EachLine(in io.Reader, maxBytes int, f func(line string, whole bool)) error {
	r := bufio.NewReaderSize(in, maxBytes+len("\r\n"))
	skipping := false // true while skipping the rest of an overlong line
	for {
		b, err := r.ReadSlice('\n')
		truncated, end := errors.Is(err, bufio.ErrBufferFull), errors.Is(err, io.EOF)
		if err != nil && !truncated && !end {
			return err
		}
		if len(b) > 0 && !skipping {
			f(strings.TrimSpace(strings.TrimPrefix(string(b), "\ufeff")), !truncated)
		}
		if end {
			return nil
		}
		skipping = truncated
	}
}
