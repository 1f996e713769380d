package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

const tutorial = "../../docs/tutorial.md"

// TestDocs_TutorialWorks follows the tutorial in an empty directory, on a cluster of its own. It
// leaves out the steps with Prometheus unless that is on the PATH, as in ".ci/run stack".
// TestDocs_FromSource runs the installation.
func TestDocs_TutorialWorks(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	if _, err := exec.LookPath("go"); err != nil {
		t.Skip("no go command")
	}
	_, err := exec.LookPath("prometheus")
	hasPrometheus := err == nil
	members, dir := localCluster(t), t.TempDir()
	addrs, err := loopback.FreeAddrs(2)
	check(t, err)

	// The checkout stands in for the reader's clone. Its checksums spare the test a call to Go's database.
	root, err := filepath.Abs("../..")
	check(t, err)
	sums, err := os.ReadFile(filepath.Join(root, "go.sum"))
	check(t, err)
	check(t, os.WriteFile(filepath.Join(dir, "go.sum"), sums, 0o600))

	replacer := strings.NewReplacer("127.0.0.1:7174", addrs[0], "127.0.0.1:9090", addrs[1], "=../dmt", "="+strconv.Quote(root))
	localise := func(text string) string { return replacer.Replace(onCluster(text, members)) }

	lastPID := 0
	for _, b := range blocksOf(t, tutorial) {
		if name, ok := map[string]string{"go": "main.go", "yaml": "prometheus.yml"}[b.language]; ok {
			check(t, os.WriteFile(filepath.Join(dir, name), []byte(localise(strings.Join(b.lines, "\n"))), 0o600))
		}
		if b.language != "shellsession" {
			continue
		}
		for _, s := range b.sessions() {
			s.command = strings.ReplaceAll(localise(s.command), "$!", strconv.Itoa(lastPID))
			needsPrometheus := strings.Contains(s.command, "prometheus")
			command, isBackground := strings.CutSuffix(s.command, " &")
			switch {
			case command == "dmt local", needsPrometheus && !hasPrometheus:
			case isBackground:
				lastPID = startInBackground(t, dir, command, localise(strings.Join(s.want, "\n")))
			case strings.HasPrefix(command, "go "): // the page omits their progress messages
				s.command += " 2>go.log || { cat go.log >&2; false; }"
				check(t, s.run(dir, members))
			case needsPrometheus, strings.HasPrefix(command, "dmt transfer"): // an election may interrupt a transfer
				check(t, await(command, func() error {
					time.Sleep(time.Second) // the first histogram takes some 20 s, and each attempt starts a process
					return s.run(dir, members)
				}))
			default:
				if err := s.run(dir, members); err != nil {
					t.Error(err)
				}
			}
		}
	}
}

// startInBackground starts a shell command, waits until it has printed want, and returns its process
// ID. The process is killed when the test ends.
func startInBackground(t *testing.T, dir, command, want string) int {
	t.Helper()
	var out lineBuffer
	cmd := exec.CommandContext(t.Context(), "bash", "-c", "exec "+command)
	cmd.Dir, cmd.Stdout = dir, &out
	check(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // it reports the kill
	check(t, await(command, func() error {
		if got := strings.TrimSpace(out.String()); got != want {
			return fmt.Errorf("it prints %q, want %q", got, want)
		}
		return nil
	}))
	return cmd.Process.Pid
}
