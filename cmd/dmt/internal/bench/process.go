package bench

import (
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
	"strings"
	"sync"
	"syscall"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
)

// newMemberCmd makes of serve what bench starts as a member: it ends with its stdin,
// so that none is left behind whatever becomes of bench.
func newMemberCmd(s cli.Streams, cmd *cobra.Command) *cobra.Command {
	serve := cmd.RunE
	cmd.Use, cmd.Hidden = "member", true
	profile := cmd.Flags().String("cpu-profile", "", "`file` for a CPU profile")
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		ctx, cancel := context.WithCancel(cmd.Context())
		defer cancel()
		// It is left behind when the member stops for another reason: a read
		// cannot be called off, and the process is at its end.
		go func() {
			_, _ = io.Copy(io.Discard, s.In) // whatever ends it, nobody is there any more
			cancel()
		}()
		if *profile != "" {
			f, err := os.Create(*profile)
			if err != nil {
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

// process is one place in it. Its files and address outlive the processes
// that run there one after another.
type process struct {
	name, addr, dir string
	binary          string // empty for this program
	flags           []string
	cmd             *exec.Cmd     // nil while it is down
	exited          chan struct{} // closed when cmd has exited
	stdin           io.Closer
	stderr          *tail
}

// start starts a process on the files of the member.
func (m *process) start() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	m.stderr = &tail{}
	cmd := exec.Command(cmp.Or(m.binary, self), m.flags...)
	cmd.Args[0] = "dmt" // a test binary is dmt by this name
	cmd.Stderr = m.stderr
	for _, v := range os.Environ() {
		if !strings.HasPrefix(v, "DMT_") { // those are for bench, not for members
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
		_ = cmd.Wait() // exitError reports cmd.ProcessState
		close(exited)
	}()
	m.cmd, m.exited = cmd, exited
	return nil
}

// stateFile returns the path of the member's database.
func (m *process) stateFile() string { return filepath.Join(m.dir, "group-0", "state.db") }

// exitError reports, once, that the process has exited without kill or stop.
func (m *process) exitError() error {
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

// kill ends the process as kill -9 does.
func (m *process) kill() error { return m.end((*os.Process).Kill) }

// stop asks the process to end.
func (m *process) stop() error {
	return m.end(func(p *os.Process) error { return p.Signal(syscall.SIGTERM) })
}

func (m *process) end(how func(*os.Process) error) error {
	if m.cmd == nil {
		return nil
	}
	proc := m.cmd.Process
	err := how(proc)
	hung := time.AfterFunc(patience, func() { _ = proc.Kill() }) // it may have ended just now
	defer hung.Stop()
	<-m.exited
	if errors.Is(err, os.ErrProcessDone) {
		return m.exitError()
	}
	m.cmd = nil
	return err
}

// tracker is the wire to the member. A client would wait between its tries for
// longer than what is measured here takes.
func (m *process) tracker() dmtv1connect.TrackerClient {
	return dmtv1connect.NewTrackerClient(http.DefaultClient, "http://"+m.addr)
}

// status asks the member once.
func (m *process) status(ctx context.Context) (*dmtv1.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, tryFor)
	defer cancel()
	res, err := m.tracker().Status(ctx, connect.NewRequest(&dmtv1.StatusRequest{}))
	if err != nil {
		return nil, fmt.Errorf("%s: %w; it says %s", m.addr, err, m.stderr)
	}
	return res.Msg, nil
}

// maxTail is how much of a member's stderr is kept.
const maxTail = 2 << 10

// tail keeps the end of what a member writes to stderr.
type tail struct {
	mu  sync.Mutex // guards end
	end []byte
}

func (t *tail) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.end = append(t.end, p...)
	t.end = t.end[max(0, len(t.end)-maxTail):]
	return len(p), nil
}

func (t *tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if text := strings.TrimSpace(string(t.end)); text != "" {
		return text
	}
	return "nothing"
}
