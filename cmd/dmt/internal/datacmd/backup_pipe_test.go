package datacmd

import (
	"errors"
	"io"
	"os"
	"syscall"
	"testing"
)

// Windows has no SIGPIPE, and run takes EPIPE for success. A truncated backup is none.
func TestWriteThroughTempFile_FailsOnAClosedPipe(t *testing.T) {
	reader, out := io.Pipe()
	reader.CloseWithError(syscall.EPIPE)

	err := writeThroughTempFile(t.Context(), out, t.TempDir(), func(f *os.File) error {
		_, err := f.WriteString("content")
		return err
	})
	if err == nil || errors.Is(err, syscall.EPIPE) {
		t.Errorf("writeThroughTempFile = %v, want an error other than EPIPE", err)
	}
}
