package client

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// Backup describes a backup of a member's state file.
type Backup struct {
	ID        string // ID of the member that sent the file
	ClusterID string
	Index     uint64    // index of the last log entry in the backup
	Clock     time.Time // log clock at Index
	Size      int64     // file size in bytes
}

// Backup writes a member's state file to w. "dmt restore" creates a cluster from that file. The
// member keeps serving queries and writes meanwhile.
//
// The file contains all writes acknowledged before the call. With window.Stale it contains the
// member's current state instead, which works without a quorum.
//
// The optional callback begun receives the description of the backup before anything is written.
//
// After an error, w may hold part of the file. Backup returns ErrUnavailable if the transfer does
// not start within 30 s or stops for as long, or if the member is lost or aborts it. The member's
// state file grows during a backup under load, so it aborts one that costs an eighth of its free disk.
func (c *Client) Backup(ctx context.Context, w io.Writer, read window.Read, begun func(Backup)) (Backup, error) {
	request := &dmtv1.BackupRequest{Read: read.String()}
	// the timeout covers only the wait for the first message, not the transfer
	clock := newWaitClock()
	headerCtx, cancel := clock.withLimit(ctx, callTimeout)
	defer cancel()
	r, err := callWithClock(headerCtx, c, clock, func(attemptCtx context.Context, m *member) (*responseStream[dmtv1.BackupResponse], error) {
		return openStream(ctx, attemptCtx, m, (*member).Backup, request)
	})
	if err != nil {
		return Backup{}, err
	}
	defer r.close()
	head := r.firstMessage.GetHead()
	b := Backup{
		ID: head.GetId(), ClusterID: head.GetClusterId(), Index: head.GetAppliedIndex(),
		Clock: head.GetClock().AsTime(), Size: head.GetSize(),
	}
	if begun != nil {
		begun(b)
	}
	written := &countingWriter{w: w}
	err = receiveFile(r, written, b.Size)
	if written.err != nil {
		return b, written.err
	}
	if err != nil {
		c.conn.markFailed(r.member)
		return b, truncatedStreamError(ctx, fmt.Sprintf("%d of %d bytes", written.bytesWritten, b.Size), err)
	}
	return b, nil
}

// errBackupMismatch is returned when the received file does not match its announced size or
// checksum.
var errBackupMismatch = errors.New("the backup's size or checksum is wrong")

// receiveFile writes the data that follows the header to w, and verifies its size and checksum.
func receiveFile(r *responseStream[dmtv1.BackupResponse], w *countingWriter, size int64) error {
	sum := sha256.New()
	for {
		m, err := r.next()
		if err != nil {
			return err
		}
		if w.bytesWritten+int64(len(m.GetData())) > size {
			return errBackupMismatch
		}
		if _, err := io.MultiWriter(w, sum).Write(m.GetData()); err != nil {
			return err
		}
		if m.GetEnd() == nil {
			continue
		}
		if w.bytesWritten != size || !bytes.Equal(sum.Sum(nil), m.GetEnd().GetSha256()) {
			return errBackupMismatch
		}
		return nil
	}
}

// countingWriter counts the bytes written and keeps the last write error, so that the caller can
// distinguish a failed write from a failed receive.
type countingWriter struct {
	w            io.Writer
	bytesWritten int64
	err          error
}

func (c *countingWriter) Write(p []byte) (int, error) {
	n, err := c.w.Write(p)
	c.bytesWritten += int64(n)
	c.err = err
	return n, err
}
