//go:build stack && linux

// Package stacktest tests dmt together with real programs: Prometheus, Alertmanager, VictoriaMetrics, vmagent,
// vmalert and etcd. Run it with ".ci/run stack", which puts these programs and dmt on the PATH.
package stacktest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
)

const (
	// waitTimeout ends a wait whose condition never holds. It exceeds the 2 minutes for which the
	// leader may hold an incomplete scrape.
	waitTimeout  = 150 * time.Second
	pollInterval = 250 * time.Millisecond

	logTailBytes = 3000 // printed for each process if the test fails
)

// waitFor polls check until it returns nil. After waitTimeout, it fails the test with the last error.
func waitFor(t testing.TB, condition string, check func() error) {
	t.Helper()
	began := time.Now()
	for err := check(); err != nil; err = check() {
		if time.Since(began) > waitTimeout {
			t.Fatalf("wait for %s: %v", condition, err)
		}
		time.Sleep(pollInterval)
	}
}

func freeAddrs(t testing.TB, n int) []string {
	t.Helper()
	addrs, err := loopback.FreeAddrs(n)
	if err != nil {
		t.Fatal(err)
	}
	return addrs
}

// writeConfig returns the path of a new file with the given text.
func writeConfig(t testing.TB, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "config.yml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// process is a server with its own working directory. It is killed when the test ends.
type process struct {
	t    testing.TB
	name string
	addr string // host:port of its HTTP server
	args []string
	dir  string
	log  *os.File
	cmd  *exec.Cmd // nil while the process is not running
}

func startProcess(t testing.TB, name, addr string, args ...string) *process {
	t.Helper()
	p := &process{t: t, name: name, addr: addr, args: args, dir: t.TempDir()}
	var err error
	if p.log, err = os.Create(filepath.Join(p.dir, "log")); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.kill()
		p.log.Close()
		if text, err := os.ReadFile(p.log.Name()); err != nil {
			t.Error(err)
		} else if t.Failed() {
			t.Logf("end of the log of %s:\n%s", name, text[max(0, len(text)-logTailBytes):])
		}
	})
	p.start()
	return p
}

// start runs the program. After kill, it does so with the same address and files.
func (p *process) start() {
	p.t.Helper()
	cmd := exec.Command(p.args[0], p.args[1:]...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = p.dir, p.log, p.log
	// Inherit no settings or proxies. etcd 3.4 runs on other processors than amd64 only if asked to.
	cmd.Env = []string{"ETCD_UNSUPPORTED_ARCH=" + runtime.GOARCH}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // a test that times out runs no cleanup
	if err := cmd.Start(); err != nil {
		p.t.Fatalf("start %s: %v; run this test with .ci/run stack", p.name, err)
	}
	p.cmd = cmd
}

// kill ends the process with SIGKILL. It fails the test if the process has exited by itself.
func (p *process) kill() {
	if p.cmd == nil {
		return
	}
	_ = p.cmd.Process.Kill() // an earlier exit is reported below
	err := p.cmd.Wait()
	if p.cmd.ProcessState.Exited() {
		p.t.Errorf("%s has exited by itself: %v", p.name, err)
	}
	p.cmd = nil
}

// stop ends the process with SIGTERM. It fails the test unless the exit code is 0.
func (p *process) stop() {
	p.t.Helper()
	if err := errors.Join(p.cmd.Process.Signal(syscall.SIGTERM), p.cmd.Wait()); err != nil {
		p.t.Errorf("stop %s: %v", p.name, err)
	}
	p.cmd = nil
}

// call sends an HTTP request to the process, and returns the body of a successful response.
func (p *process) call(method, path, body string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(p.t.Context(), 20*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, "http://"+p.addr+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err == nil && res.StatusCode != http.StatusOK && res.StatusCode != http.StatusNoContent {
		err = fmt.Errorf("%s %s of %s: %s: %.200s", method, path, p.name, res.Status, text)
	}
	return text, err
}

// callUntilOK repeats call until it succeeds.
func (p *process) callUntilOK(method, path, body string) (response []byte) {
	p.t.Helper()
	waitFor(p.t, p.name, func() (err error) {
		response, err = p.call(method, path, body)
		return err
	})
	return response
}

// sumMetric returns the sum of all series of a metric in /metrics. The metric must exist.
func (p *process) sumMetric(name string) (sum float64) {
	p.t.Helper()
	found := false
	for line := range strings.SplitSeq(string(p.callUntilOK(http.MethodGet, "/metrics", "")), "\n") {
		if strings.HasPrefix(line, name+"{") || strings.HasPrefix(line, name+" ") {
			v, err := strconv.ParseFloat(line[strings.LastIndexByte(line, ' ')+1:], 64)
			if err != nil {
				p.t.Fatal(err)
			}
			sum, found = sum+v, true
		}
	}
	if !found {
		p.t.Errorf("%s has no metric %s", p.name, name)
	}
	return sum
}
