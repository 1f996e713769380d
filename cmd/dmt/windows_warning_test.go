package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// Each command warns before it opens its directory, and only where open files are pinned.
func TestServeAndLocal_WarnOnWindows(t *testing.T) {
	for _, isPinned := range []bool{false, true} {
		if isPinned {
			testenv.PinOpenFiles(t)
		}
		for _, command := range []string{"serve", "local"} {
			dir := testenv.MemoryDir(t)
			stderr, err := os.Create(filepath.Join(testenv.MemoryDir(t), "stderr"))
			if err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			args := []string{command, "--dir", dir, "--addr", "127.0.0.1:0"}
			if command == "local" {
				args = append(args, "--members", "1")
			}

			code := run(ctx, args, cli.Streams{Out: cancellingWriter(cancel), Err: stderr})
			cancel()
			text, err := io.ReadAll(io.NewSectionReader(stderr, 0, 1<<20))
			stderr.Close()
			if warns := strings.Contains(string(text), "cannot replace its open files"); err != nil || code != cli.ExitOK || warns != isPinned {
				t.Errorf("%s with pinned files %v: exit code %d, %v, stderr:\n%s", command, isPinned, code, err, text)
			}
		}
	}
}

// cancellingWriter stops a server once it prints that it is ready.
type cancellingWriter context.CancelFunc

func (w cancellingWriter) Write(p []byte) (int, error) {
	w()
	return len(p), nil
}
