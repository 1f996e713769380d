package datacmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

func TestRestore_WaitsForAPipeUntilItStalls(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "restored")
	synctest.Test(t, func(t *testing.T) {
		stdin, backup := io.Pipe()
		defer backup.Close()
		go func() {
			time.Sleep(time.Hour) // the backup is being verified
			for range 10 {
				backup.Write(make([]byte, 1<<10))
				time.Sleep(50 * time.Second)
			}
		}()

		a := &restoreArgs{file: "standard input", dir: dir, stdin: true, stall: cli.StallLimit{Timeout: time.Minute}}
		err := runRestore(t.Context(), cli.Streams{In: stdin, Out: io.Discard, Err: io.Discard}, a)

		want := fmt.Sprintf("no progress for 1m (%s: 10.0 KiB written)", dir)
		if fmt.Sprint(err) != want || cli.ExitCode(err) != cli.ExitFailure {
			t.Errorf("restore = %v, exit code %d, want %s and %d", err, cli.ExitCode(err), want, cli.ExitFailure)
		}
		if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("after the stall, Stat(%s) = %v, want no directory", dir, err)
		}
	})
}

func TestCompact_WaitsWhileTheMemberMakesProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := func(member string, respond func(poll int64) *dmtv1.CompactResponse, want string) {
			t.Helper()
			limit := cli.StallLimit{Timeout: time.Minute}
			err := limit.Run(t.Context(), cli.Streams{Err: io.Discard}, func(ctx context.Context, op *cli.Operation) error {
				report := compactionReporter(op, member)
				for poll := int64(0); poll < 100 && ctx.Err() == nil; poll++ {
					report(respond(poll))
					time.Sleep(3 * time.Second)
				}
				return ctx.Err()
			})
			if fmt.Sprint(err) != want {
				t.Errorf("compacting the %s member = %v, want %s", member, err, want)
			}
		}
		f("copying", func(poll int64) *dmtv1.CompactResponse {
			return &dmtv1.CompactResponse{BytesCopied: new(poll / 10)}
		}, "<nil>")
		f("deleting", func(poll int64) *dmtv1.CompactResponse {
			return &dmtv1.CompactResponse{RemovalBacklog: uint64(99 - poll/10)}
		}, "<nil>")
		f("erasing", func(poll int64) *dmtv1.CompactResponse { return &dmtv1.CompactResponse{NamesErased: uint64(poll / 10)} }, "<nil>")

		hung := &dmtv1.CompactResponse{BytesCopied: proto.Int64(1 << 20)}
		f("hung", func(int64) *dmtv1.CompactResponse { return hung }, "no progress for 1m (hung: 1.0 MiB copied)")
	})
}
