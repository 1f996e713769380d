package snapshots

import (
	"context"
	"io"
	"log/slog"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/storage"
)

// CheckFile is storage.CheckFile for a copy from another member. It logs its progress under the message msg.
func CheckFile(ctx context.Context, path string, log *slog.Logger, msg string) (storage.Report, error) {
	var records atomic.Uint64
	defer progress.Log(log, msg, func() []any { return []any{"records", records.Load()} })()
	return storage.CheckFile(ctx, path, records.Store)
}

// sentSnapshot logs the progress of an outgoing snapshot. Raft closes it once the follower has responded, so the
// messages continue with all bytes sent while the follower verifies and installs the file.
type sentSnapshot struct {
	file      io.ReadCloser
	sentBytes atomic.Int64
	stopLog   func()
}

func newSentSnapshot(file io.ReadCloser, meta *raft.SnapshotMeta, log *slog.Logger) *sentSnapshot {
	s := &sentSnapshot{file: file}
	s.stopLog = progress.Log(log, "sending a snapshot", func() []any {
		return []any{"index", meta.Index, "bytes", s.sentBytes.Load(), "size", meta.Size}
	})
	return s
}

func (s *sentSnapshot) Read(p []byte) (int, error) {
	n, err := s.file.Read(p)
	s.sentBytes.Add(int64(n))
	return n, err
}

func (s *sentSnapshot) Close() error {
	s.stopLog()
	return s.file.Close()
}
