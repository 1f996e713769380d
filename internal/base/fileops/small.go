package fileops

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
)

// Size limits for user-supplied files that are read with ReadSmall. They are documented in
// docs/limits.md.
const (
	// MaxSecretBytes limits a file with a token or a password, which must fit in an HTTP header.
	MaxSecretBytes = 64 << 10

	// MaxSettingsBytes limits files with settings, certificates and keys. The largest common file
	// is an operating system's CA bundle, at less than 1 MiB.
	MaxSettingsBytes = 4 << 20
)

// Stream is the name that a user gives in place of a file to mean standard input or output.
const Stream = "-"

// readStdin keeps the content, because a setting may be read for several purposes.
var readStdin = sync.OnceValues(func() ([]byte, error) { return io.ReadAll(io.LimitReader(os.Stdin, MaxSettingsBytes+1)) })

// ReadSmall reads a user-supplied file, or standard input for Stream, and returns an error if it is larger than
// limitBytes. It reads a bounded amount, even from a device or a pipe. The error does not quote the content.
func ReadSmall(path string, limitBytes int64) ([]byte, error) {
	content, err := readHead(path, limitBytes+1)
	if err != nil {
		return nil, err
	}
	if int64(len(content)) > limitBytes {
		return nil, fmt.Errorf("%s is larger than the limit of %s: check that it is the right file", path, formatLimit(limitBytes))
	}
	return content, nil
}

// readHead returns up to limitBytes from the start of a file.
func readHead(path string, limitBytes int64) ([]byte, error) {
	if path == Stream {
		content, err := readStdin()
		return bytes.Clone(content[:min(int64(len(content)), limitBytes)]), err
	}

	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	content, err := io.ReadAll(io.LimitReader(f, limitBytes))
	return content, errors.Join(err, f.Close())
}

func formatLimit(bytes int64) string {
	switch {
	case bytes%(1<<20) == 0:
		return fmt.Sprintf("%d MiB", bytes>>20)
	case bytes%(1<<10) == 0:
		return fmt.Sprintf("%d KiB", bytes>>10)
	}
	return fmt.Sprintf("%d bytes", bytes)
}

// IsStream reports whether path is Stream, a pipe or a device. Such a file can be read only
// once: a second read finds it empty, or blocks.
func IsStream(path string) bool {
	info, err := os.Stat(path)
	return path == Stream || err == nil && !info.Mode().IsRegular() && !info.IsDir()
}
