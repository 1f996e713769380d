package server

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
)

const (
	// maxBackups limits the concurrent backups of one member. Each backup holds a read transaction,
	// which prevents the reuse of freed pages in the state file.
	maxBackups = 4

	// backupChunkBytes is the amount of file data in one message of a backup.
	backupChunkBytes = 256 << 10

	// backupHoldInterval must be well below the 30 s after which storage aborts an unused snapshot reader.
	backupHoldInterval = 10 * time.Second
)

// Backup streams the state file of this member. The request is never forwarded to the leader.
func (s *Server) Backup(ctx context.Context, req *dmtv1.BackupRequest, stream *connect.ServerStream[dmtv1.BackupResponse]) error {
	read, _, err := api.ReadFromProto(req.GetRead(), "")
	if err != nil {
		return s.errMapper.Map(err)
	}
	if err := s.backupLimiter.acquire(maxBackups, "backups"); err != nil {
		return err
	}
	defer s.backupLimiter.release()
	ctx, cancel := withShutdownCancel(ctx, s.shutdownCtx)
	defer cancel()
	file, state, size, err := s.raftNode.Backup(ctx, read)
	if err != nil {
		return s.errMapper.Map(err)
	}

	// On a narrow link, one chunk takes longer than the file waits for a read. Package download times the client
	// instead. The next real read reports any error.
	stop := progress.Every(backupHoldInterval, func() { _, _ = file.Read(nil) })
	defer stop()

	err = sendMessage(ctx, stream, &dmtv1.BackupResponse{Head: &dmtv1.BackupHead{
		Id: s.raftNode.ID(), ClusterId: state.Cluster.ID, AppliedIndex: state.Index, Clock: clockToProto(state.ClockMs), Size: size,
	}})
	if err == nil {
		err = sendFileWithChecksum(file, func(m *dmtv1.BackupResponse) error { return sendMessage(ctx, stream, m) })
	}
	return finalStreamError(ctx, s.errMapper, errors.Join(err, file.Close()))
}

// sendFileWithChecksum sends file in chunks, followed by a final message with its SHA-256.
func sendFileWithChecksum(file io.Reader, send func(*dmtv1.BackupResponse) error) error {
	sum, chunk := sha256.New(), make([]byte, backupChunkBytes)
	for {
		n, err := file.Read(chunk)
		sum.Write(chunk[:n])
		if n > 0 {
			if err := send(&dmtv1.BackupResponse{Data: chunk[:n]}); err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) {
			return send(&dmtv1.BackupResponse{End: &dmtv1.BackupEnd{Sha256: sum.Sum(nil)}})
		}
		if err != nil {
			return err
		}
	}
}
