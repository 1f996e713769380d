package member

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// AuditLog is a file with one JSON line per admin action and denied request. It is reopened on
// SIGHUP, so that it can be rotated.
type AuditLog struct {
	path string
	hup  chan os.Signal
	done sync.WaitGroup

	mu   sync.Mutex // guards file
	file *os.File
}

// OpenAuditLog opens path for appending. A new file is readable only by its owner.
func OpenAuditLog(path string) (*AuditLog, error) {
	l := &AuditLog{path: path, hup: make(chan os.Signal, 1)}
	if err := l.open(); err != nil {
		return nil, err
	}
	signal.Notify(l.hup, syscall.SIGHUP)
	l.done.Go(func() {
		for range l.hup {
			if err := l.open(); err != nil { // if the new file cannot be opened, the old one stays in use
				slog.New(slog.NewJSONHandler(l, nil)).Error("failed to reopen the audit log", "error", err)
			}
		}
	})
	return l, nil
}

// open switches to the file that is now at the path. It syncs and closes the previous one.
func (l *AuditLog) open() error {
	file, err := os.OpenFile(l.path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}

	l.mu.Lock()
	before := l.file
	l.file = file
	l.mu.Unlock()
	if before == nil {
		return nil
	}

	// Requests write to the new file meanwhile, so they do not wait for the disk.
	if err := errors.Join(fileops.Sync(before), before.Close()); err != nil {
		return fmt.Errorf("close the previous file: %w", err)
	}
	return nil
}

// Write appends to the file.
func (l *AuditLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.file.Write(b)
}

// Close syncs and closes the file. Write must not be called afterwards.
func (l *AuditLog) Close() error {
	signal.Stop(l.hup)
	close(l.hup)
	l.done.Wait()
	return errors.Join(fileops.Sync(l.file), l.file.Close())
}
