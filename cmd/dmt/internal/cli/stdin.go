package cli

import (
	"bufio"
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"sync"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
)

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// ReaderUntil returns a reader of stdin whose reads fail once ctx ends. A blocked read from a
// terminal or pipe cannot be cancelled, so its goroutine stays until the process exits.
//
// The reader does not touch stdin before its first Read, because stdin may hold further commands
// for the shell.
func ReaderUntil(ctx context.Context, stdin io.Reader) io.Reader {
	return newCancellableReader(ctx, func() (io.ReadCloser, error) { return io.NopCloser(stdin), nil })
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

// ClockCheckingReader returns a reader of in for input that is recorded to r. The values of each
// read get the present time, even if the process was frozen just before.
func ClockCheckingReader(in io.Reader, r *client.Recorder) io.Reader {
	return readerFunc(func(p []byte) (int, error) {
		n, err := in.Read(p)
		clienthook.CheckClock(r)
		return n, err
	})
}

// EachLine calls f for each line of the input, with surrounding space trimmed. A line longer than
// maxBytes is truncated, and f then receives false as its second argument. A line that a read error
// cuts short is dropped, because it could parse as a wrong number.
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
