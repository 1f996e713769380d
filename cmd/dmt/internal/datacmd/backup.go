// Package datacmd implements the commands that copy, check and repair a member's data: "dmt backup", "restore",
// "recover", "salvage", "inspect", "verify" and "compact".
package datacmd

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

type backupArgs struct {
	cli.RequestFlags
	stall     cli.StallLimit
	file      string
	readLevel string
	force     bool
	stdout    bool
	tempDir   string
}

// NewBackup returns the command "dmt backup".
func NewBackup(s cli.Streams) *cobra.Command {
	a := &backupArgs{}
	cmd := &cobra.Command{
		Use:   "backup {FILE | --stdout}",
		Short: "Write a backup of the cluster to a file",
		Long: `Backup writes one member's database to FILE. It contains all acknowledged writes, the
retention settings and the deduplication table, so a batch that is retried after a
restore is still counted once. Queries and writes continue during the backup.

FILE appears only once it is complete, synced to disk and has passed all checksums. Use
"dmt restore" to create a cluster from it, and "dmt inspect" to list its contents.

With --stdout or the FILE -, the same bytes go to a pipe, and the summary to standard
error. The backup is first verified in a temporary file, so a failed or corrupt backup
writes nothing.

The backup comes from the first member in --addr that can provide it. If the cluster has
no leader, --read stale backs up one member's local state. That omits the newest log
entries, which "dmt recover" would keep.

The backup runs as long as it makes progress. It fails if the transfer stops for 30
seconds, or any other stage for --stall-timeout. The member cannot reuse free space during
the transfer, and aborts it if that costs an eighth of its free disk.`,
		Example: "  dmt backup dmt-2026-11-23.db\n  dmt backup last.db --force --json\n  dmt backup survivor.db --read stale\n" +
			"  dmt backup --stdout | gzip > today.db.gz",
		Args: fileUnlessPiped(&a.stdout),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.file = fileops.Stream
			if !a.stdout {
				a.file = args[0]
			}
			a.stdout = a.file == fileops.Stream
			return runBackup(cmd.Context(), s, a)
		},
	}
	a.RequestFlags.Flags(cmd)
	a.RemoveDefaultTimeout(cmd)
	a.stall.Flags(cmd)
	querycmd.ReadFlag(cmd, &a.readLevel)
	cmd.Flags().BoolVar(&a.force, "force", false, "overwrite FILE if it exists, or the backup that it links to")
	cmd.Flags().BoolVar(&a.stdout, "stdout", false, "write the backup to standard output instead of FILE")
	cmd.Flags().StringVar(&a.tempDir, "temp-dir", "", "`directory` in which --stdout verifies the backup (default: the system's)")
	cli.Must(cmd.MarkFlagDirname("temp-dir"))
	return cmd
}

// fileUnlessPiped requires the argument FILE, or no argument if a flag selects a pipe.
func fileUnlessPiped(piped *bool) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if *piped {
			return cli.ExactArgs()(cmd, args)
		}
		return cli.ExactArgs("FILE")(cmd, args)
	}
}

func runBackup(ctx context.Context, s cli.Streams, a *backupArgs) error {
	read, err := window.ParseRead(a.readLevel)
	if err != nil {
		return err
	}
	summary := s.Out
	switch {
	case a.stdout && s.OutTerminal:
		return cli.Usagef("--stdout needs a pipe or a file, but standard output is a terminal")
	case a.stdout:
		summary = s.Err
	case a.tempDir != "":
		return cli.Usagef("--temp-dir needs --stdout")
	default:
		if err := a.checkFile(); err != nil {
			return err
		}
	}

	var b client.Backup
	err = a.stall.Run(ctx, s, func(ctx context.Context, op *cli.Operation) error {
		return a.WithClient(ctx, func(requestCtx context.Context, c *client.Client) error {
			write := func(f *os.File) (err error) {
				b, err = receiveBackup(requestCtx, s, op, c, f, read)
				return err
			}
			if a.stdout {
				return writeThroughTempFile(ctx, io.MultiWriter(s.Out, op.ByteCounter("writing", 0)), a.tempDir, write)
			}
			return cli.WriteFile(a.output(), write)
		})
	})
	if err != nil {
		return err
	}

	t := cli.Table{Header: []string{"file", "member", "cluster_id", "applied_index", "clock", "bytes"}}
	t.Add(a.file, b.ID, b.ClusterID, fmt.Sprint(b.Index), a.Time(b.Clock.Unix()), a.Bytes(b.Size))
	return a.Write(summary, t, &dmtv1.BackupHead{
		Id: b.ID, ClusterId: b.ClusterID, AppliedIndex: b.Index, Clock: timestamppb.New(b.Clock), Size: b.Size,
	})
}

func (a *backupArgs) output() fileops.Output {
	if !a.force {
		return fileops.Output{Path: a.file}
	}
	return fileops.Output{Path: a.file, Kind: "a backup", IsKind: isBoltFile, ReplacesAny: true}
}

// isBoltFile looks for bbolt's magic number, which follows the header of the first page.
func isBoltFile(head []byte) bool {
	return len(head) >= 20 && binary.NativeEndian.Uint32(head[16:]) == 0xED0CDAED
}

// checkFile returns an error if the backup must not be written to FILE.
func (a *backupArgs) checkFile() error {
	target, err := a.output().Resolve()
	if errors.Is(err, fs.ErrExist) {
		return cli.Failuref("%s already exists; use --force to overwrite it", a.file)
	}
	if err == nil {
		target, err = filepath.Abs(target)
	}
	if err != nil {
		return cli.Failure{Err: err}
	}

	// A member's own database looks like a backup.
	dir := filepath.Dir(target)
	isMemberFile := filepath.Base(target) == "member.json" || filepath.Dir(stateFile(filepath.Dir(dir))) == dir
	if isMemberFile && fileops.Size(target) > 0 {
		return cli.Failuref("%s is a file of a member: choose another name, and use \"dmt restore\" to replace a member's data", a.file)
	}
	return nil
}

// receiveBackup downloads a backup into f, and then verifies all its checksums.
func receiveBackup(
	ctx context.Context, s cli.Streams, op *cli.Operation, c *client.Client, f *os.File, read window.Read,
) (client.Backup, error) {
	received := new(receiveMeter)
	b, err := c.Backup(ctx, io.MultiWriter(f, received), read, func(b client.Backup) { received.begin(s, op, b.Size) })
	received.bar.Finish()
	if err != nil {
		return b, err
	}

	AnnounceConversion(s, f.Name())
	r, err := storage.CheckFile(ctx, f.Name(), func(n uint64) { op.Report("checking", cli.WithThousands(n)+" records") })
	if err == nil && len(r.Damaged) > 0 {
		err = fmt.Errorf("member %s sent a corrupt backup: %w; run \"dmt verify\", and take the backup from another member; "+
			"if there is none, see --accept-damage in \"dmt restore --help\"", b.ID, r.Damaged[0])
	}
	if err != nil {
		return b, cli.Failure{Err: err}
	}
	return b, nil
}

// receiveMeter shows the progress of a download: as a bar on a terminal, and otherwise as lines.
type receiveMeter struct {
	op      *cli.Operation
	bar     cli.Bar
	display io.Writer
}

func (m *receiveMeter) begin(s cli.Streams, op *cli.Operation, sizeBytes int64) {
	m.op = op
	m.display = op.ByteCounter("receiving", sizeBytes)
	if s.ErrTerminal {
		m.bar = *cli.NewBar(s, "receiving", sizeBytes)
		m.display = &m.bar
	}
}

func (m *receiveMeter) Write(p []byte) (int, error) {
	m.op.Advance()
	return m.display.Write(p)
}

// writeThroughTempFile lets write fill a temporary file in dir, and copies it to out if that succeeds.
func writeThroughTempFile(ctx context.Context, out io.Writer, dir string, write func(*os.File) error) (err error) {
	f, err := os.CreateTemp(dir, "dmt-backup-*.db")
	if err != nil {
		return cli.Failuref("create a temporary file: %w; choose a directory with --temp-dir", err)
	}
	defer func() { err = errors.Join(err, f.Close(), os.RemoveAll(f.Name())) }()
	if err := write(f); err != nil {
		return err
	}
	_ = os.Remove(f.Name()) // now, because a closed pipe kills the process; on Windows only the deferred call succeeds
	copied := make(chan error, 1)
	go func() { // a write to a full pipe cannot be cancelled
		_, err := io.Copy(out, io.NewSectionReader(f, 0, math.MaxInt64))
		copied <- err
	}()
	select {
	case err = <-copied:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if fileops.IsErrno(err, syscall.EPIPE) { // for other output, that counts as success
		err = errors.New("the reader has closed the pipe")
	}
	if err != nil {
		return cli.Failuref("write the backup to standard output: %w", err)
	}
	return nil
}
