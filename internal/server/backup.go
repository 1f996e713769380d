package server

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

const (
	// maxBackups bounds those that one member sends at once. Each keeps the pages of
	// its moment from being used again.
	maxBackups = 4

	// backupPart is how much of the file one message has.
	backupPart = 256 << 10
)

// Backup sends the database file of this member; it is never passed on.
func (s *Server) Backup(ctx context.Context, req *connect.Request[dmtv1.BackupRequest], stream *connect.ServerStream[dmtv1.BackupResponse]) error {
	read, _, err := api.ReadFromProto(req.Msg.GetRead(), "")
	if err != nil {
		return s.errs.Map(err)
	}
	if err := s.backups.acquire(maxBackups, "backups"); err != nil {
		return err
	}
	defer s.backups.release()
	ctx, cancel := s.untilShutdown(ctx)
	defer cancel()
	file, state, size, err := s.node.Backup(ctx, read)
	if err != nil {
		return s.errs.Map(err)
	}
	err = sendWithin(ctx, stream, &dmtv1.BackupResponse{Head: &dmtv1.BackupHead{
		Id: s.node.ID(), ClusterId: state.Cluster.ID, AppliedIndex: state.Index, Clock: clockToProto(state.ClockMs), Size: size,
	}})
	if err == nil {
		err = sendFile(file, func(m *dmtv1.BackupResponse) error { return sendWithin(ctx, stream, m) })
	}
	return s.streamError(ctx, errors.Join(err, file.Close()))
}

// sendFile sends everything behind the head.
func sendFile(file io.Reader, send func(*dmtv1.BackupResponse) error) error {
	sum, part := sha256.New(), make([]byte, backupPart)
	for {
		n, err := file.Read(part)
		sum.Write(part[:n])
		if n > 0 {
			if err := send(&dmtv1.BackupResponse{Data: part[:n]}); err != nil {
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
