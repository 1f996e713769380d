package main

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// fileSums returns the checksum of each file below dir.
func fileSums(t *testing.T, dir string) map[string][sha256.Size]byte {
	t.Helper()
	sums := make(map[string][sha256.Size]byte)
	check(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		sums[path] = sha256.Sum256(data)
		return err
	}))
	return sums
}

// Only serve and compact migrate a directory. After any other command, the earlier release can
// still use it.
func TestMigration_OnlyWhereItIsDocumented(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, release := range []string{"f6bf85f", "0ed33a2"} {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			dir := testenv.Unpack(t, "../../client/testdata/released/"+release+".tar.gz")
			want := func(code int, text, line string) {
				t.Helper()
				cmd := exec.CommandContext(t.Context(), "dmt", strings.Fields(line)...)
				cmd.Dir = dir
				out, _ := cmd.CombinedOutput() // the exit code is checked
				if got := cmd.ProcessState.ExitCode(); got != code || !bytes.Contains(out, []byte(text)) {
					t.Fatalf("dmt %s exits with %d:\n%s\nwant %d and %q", line, got, out, code, text)
				}
			}
			taken, err := net.Listen("tcp", "127.0.0.1:0")
			check(t, err)
			defer taken.Close()

			const copied = "through a temporary copy"
			before := fileSums(t, dir)
			want(0, copied, "verify --dir member")
			want(0, copied, "inspect backup.db")
			want(0, "size       "+cli.Size(fileops.Size(filepath.Join(dir, "backup.db"))), "inspect backup.db")
			want(0, copied, "query rtt --file backup.db")
			want(0, copied, "recover --dir member --dry-run")
			want(0, "migrated the state file", "restore backup.db --dir "+t.TempDir())
			want(1, `belongs to member "m1"`, "serve --dir member --id other --addr 127.0.0.1:0")
			want(1, "in use", "serve --dir member --addr "+taken.Addr().String())
			want(1, "bootstrap-expect 3", "serve --dir member --addr 127.0.0.1:0 --bootstrap-expect 3 --join "+taken.Addr().String())
			if after := fileSums(t, dir); !maps.Equal(before, after) {
				t.Errorf("files changed from %x to %x", before, after)
			}

			want(0, "migrated the state file", "compact --dir member")
			if raftfsm.NeedsMigration(filepath.Join(dir, "member")) {
				t.Error("the compacted directory has the old layout")
			}
			want(0, "m1", "verify --dir member")
		})
	}
}

// An empty cluster exports the same bytes as it has loaded. The script released_export has older exports.
func TestReleased_ExportLoadsWhole(t *testing.T) {
	t.Parallel()
	for _, release := range []string{"1218fc4c", "edfd3f51"} {
		dir := testenv.Unpack(t, "../../client/testdata/released/"+release+".tar.gz")
		addr := localCluster(t, "--members", "1")[0]

		for _, name := range []string{"rtt", "coarse", "layered"} {
			file := filepath.Join(dir, "exports", name+".jsonl")
			want, err := os.ReadFile(file)
			check(t, err)

			if code, _, stderr := runAt(t, addr, cli.Streams{}, "load", file); code != cli.ExitOK {
				t.Errorf("load of %s of %s exits with %d: %s", name, release, code, stderr)
			}
			bins := fmt.Sprint("--bins=", strings.Contains(string(want), `"bins":`))
			if _, got, stderr := runAt(t, addr, cli.Streams{}, "export", name+"{*}", bins); got != string(want) || got == "" {
				t.Errorf("export of %s of %s = %.300s%s, want %.300s", name, release, got, stderr, want)
			}
		}
	}
}
