package bench

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/pprof"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
)

// newMemberCmd turns the serve command into the hidden "bench member" command. That command exits
// when its stdin is closed, so no member outlives the benchmark, even if the benchmark is killed.
func newMemberCmd(s cli.Streams, cmd *cobra.Command) *cobra.Command {
	serve := cmd.RunE
	cmd.Use, cmd.Hidden = "member", true
	profile := cmd.Flags().String("cpu-profile", "", "`file` for a CPU profile")
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		ctx, cancel := context.WithCancel(cmd.Context())
		defer cancel()
		// This goroutine leaks if the member stops for another reason. A read from stdin cannot be
		// cancelled, and the process is about to exit anyway.
		go func() {
			_, _ = io.Copy(io.Discard, s.In) // EOF and errors both mean that the parent process is gone
			cancel()
		}()
		if *profile != "" {
			var f *os.File
			if f, err = os.Create(*profile); err != nil {
				return err
			}
			if err := pprof.StartCPUProfile(f); err != nil {
				return errors.Join(err, f.Close())
			}
			defer func() {
				pprof.StopCPUProfile()
				err = errors.Join(err, f.Close())
			}()
		}
		cmd.SetContext(ctx)
		return serve(cmd, args)
	}
	return cmd
}

// memberProcess is one member of a local cluster. It keeps its directory and address across
// restarts of its process.
type memberProcess struct {
	name, addr, dir string
	binary          string // path of the executable; empty means this process's executable
	flags           []string
	cmd             *exec.Cmd     // nil while the member is not running
	exited          chan struct{} // closed when cmd has exited
	stdin           io.Closer
	stderr          *stderrTail
}

// start starts the member's process on its data directory, with its own flags and extraFlags.
func (m *memberProcess) start(extraFlags ...string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	m.stderr = &stderrTail{}
	cmd := exec.Command(cmp.Or(m.binary, self), slices.Concat(m.flags, extraFlags)...)
	cmd.Args[0] = "dmt" // a test binary acts as dmt only under this name
	cmd.Stderr = m.stderr
	for _, v := range os.Environ() {
		if !strings.HasPrefix(v, "DMT_") { // DMT_ variables configure the benchmark, and must not reach the members
			cmd.Env = append(cmd.Env, v)
		}
	}
	if m.stdin, err = cmd.StdinPipe(); err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	exited := make(chan struct{})
	go func() {
		_ = cmd.Wait() // checkUnexpectedExit reports the exit status from cmd.ProcessState
		close(exited)
	}()
	m.cmd, m.exited = cmd, exited
	return nil
}

// stateFile returns the path of the member's state file.
func (m *memberProcess) stateFile() string { return filepath.Join(m.dir, "group-0", "state.db") }

// checkUnexpectedExit returns an error if the process has exited without a call of kill or stop. It
// reports each exit only once.
func (m *memberProcess) checkUnexpectedExit() error {
	if m.cmd == nil {
		return nil
	}
	select {
	case <-m.exited:
		state := m.cmd.ProcessState
		m.cmd = nil
		return fmt.Errorf("%s at %s exited unexpectedly (%v): %s", m.name, m.addr, state, m.stderr)
	default:
		return nil
	}
}

// kill ends the process with SIGKILL, and waits for it to exit.
func (m *memberProcess) kill() error { return m.terminate((*os.Process).Kill) }

// stop sends SIGTERM, and waits for the process to exit.
func (m *memberProcess) stop() error {
	return m.terminate(func(p *os.Process) error { return p.Signal(syscall.SIGTERM) })
}

func (m *memberProcess) terminate(sendSignal func(*os.Process) error) error {
	if m.cmd == nil {
		return nil
	}
	proc := m.cmd.Process
	err := sendSignal(proc)
	// Kill fails only if the process has just exited
	hung := time.AfterFunc(clusterWaitTimeout, func() { _ = proc.Kill() })
	defer hung.Stop()
	<-m.exited
	if errors.Is(err, os.ErrProcessDone) {
		return m.checkUnexpectedExit()
	}
	m.cmd = nil
	return err
}

// trackerClient returns a plain RPC client for the member. Package client is unsuitable here,
// because its retry backoff is longer than the times being measured.
func (m *memberProcess) trackerClient() dmtv1connect.TrackerClient {
	return dmtv1connect.NewTrackerClient(http.DefaultClient, "http://"+m.addr)
}

// fetchStatus requests the member's status, without retries.
func (m *memberProcess) fetchStatus(ctx context.Context) (*dmtv1.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	res, err := m.trackerClient().Status(ctx, &dmtv1.StatusRequest{})
	if err != nil {
		return nil, fmt.Errorf("status of %s: %w; its stderr: %s", m.addr, err, m.stderr)
	}
	return res, nil
}

// maxStderrTailBytes is how much of the end of a member's stderr is kept.
const maxStderrTailBytes = 2 << 10

// stderrTail keeps the last bytes that a member wrote to stderr. Of a crash it keeps the cause, and drops the
// stacks that follow it.
type stderrTail struct {
	mu        sync.Mutex // guards the fields below
	lastBytes []byte
	crashed   bool
}

func (t *stderrTail) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.crashed {
		return len(p), nil
	}

	t.lastBytes, _, t.crashed = bytes.Cut(append(t.lastBytes, p...), []byte("\ngoroutine "))
	t.lastBytes = t.lastBytes[max(0, len(t.lastBytes)-maxStderrTailBytes):]
	return len(p), nil
}

func (t *stderrTail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if text := strings.TrimSpace(string(t.lastBytes)); text != "" {
		return text
	}
	return "(empty)"
}
