package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
)

// measuredServer is a member or gateway in a process of its own, whose memory a test observes.
type measuredServer struct {
	addr    string
	command []string
	env     []string

	pid    int
	stderr *lineBuffer
	exited chan struct{}
}

func newMeasuredServers(t testing.TB, n int) (servers []*measuredServer) {
	addrs, err := loopback.FreeAddrs(n)
	if err != nil {
		t.Fatal(err)
	}
	for _, addr := range addrs {
		s := &measuredServer{addr: addr}
		t.Cleanup(func() { s.end(syscall.SIGKILL) })
		servers = append(servers, s)
	}
	return servers
}

func (s *measuredServer) start(t testing.TB) {
	cmd := exec.Command(s.command[0], slices.Concat(s.command[1:], []string{"--addr", s.addr})...)
	s.stderr = new(lineBuffer)
	cmd.Env, cmd.Stderr = append(os.Environ(), s.env...), s.stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	exited := make(chan struct{})
	s.pid, s.exited = cmd.Process.Pid, exited
	go func() {
		_ = cmd.Wait() // the log has the cause
		close(exited)
	}()
}

func (s *measuredServer) isRunning() bool {
	select {
	case <-s.exited:
		return false
	default:
		return s.exited != nil
	}
}

// end sends a signal, and waits for the process to exit.
func (s *measuredServer) end(signal syscall.Signal) {
	if s.isRunning() {
		_ = syscall.Kill(s.pid, signal) // it fails only if the process has just exited
		<-s.exited
	}
}

var backgroundWork = regexp.MustCompile(`(?m)^(dmt_store_unbuilt_totals|dmt_store_flushing|dmt_query_memory_bytes\S*) [^0].*`)

// awaitIdle waits until the server answers queries, and has no work.
func (s *measuredServer) awaitIdle(t testing.TB) {
	awaitSuccess(t, "wait for "+s.addr, func() error {
		if !s.isRunning() {
			t.Fatalf("the server has exited:\n%s", s.stderr)
		}
		if outcome := s.send(t.Context(), largeRead{path: "/readyz"}); outcome.err != nil {
			return outcome.err
		}

		res, err := http.Get("http://" + s.addr + "/metrics")
		if err != nil {
			return err
		}
		metrics, err := io.ReadAll(res.Body)
		if work := backgroundWork.Find(metrics); work != nil {
			err = errors.New(string(work))
		}
		return errors.Join(err, res.Body.Close())
	})
}

// readOutcome is the response to a read.
type readOutcome struct {
	sizeBytes int64
	err       error
}

func (o readOutcome) says(text string) bool {
	return o.err != nil && strings.Contains(o.err.Error(), text)
}

func (o readOutcome) isTooLarge() bool { return o.says("of memory that this server has for one query") }

// send makes a read, and discards its response. Of a watch, it awaits the first result.
func (s *measuredServer) send(ctx context.Context, r largeRead) readOutcome {
	ctx, cancel := context.WithTimeout(ctx, testTimeout)
	defer cancel()

	method := http.MethodPost
	if r.contentType == "" {
		method = http.MethodGet
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://"+s.addr+r.path, strings.NewReader(r.body))
	if err != nil {
		return readOutcome{err: err}
	}
	req.Header.Set("Content-Type", r.contentType)
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return readOutcome{err: err}
	}
	defer res.Body.Close()

	if res.StatusCode != http.StatusOK {
		body, err := io.ReadAll(res.Body)
		_, problem, _ := bytes.Cut(body, []byte("<main")) // of a page
		if problem != nil {
			body = problem
		}
		return readOutcome{err: errors.Join(fmt.Errorf("status %d: %.2000s", res.StatusCode, body), err)}
	}
	return discardLines(res.Body, strings.HasSuffix(r.path, "/Watch"))
}

// discardLines reads a response, which fails if it is a stream with an error.
func discardLines(body io.Reader, endsAtFirstAnswer bool) (o readOutcome) {
	lines := bufio.NewReaderSize(body, 64<<10)
	isLineStart, isAnswer := true, false
	for {
		part, isPrefix, err := lines.ReadLine()
		o.sizeBytes += int64(len(part))
		switch {
		case errors.Is(err, io.EOF):
			return o
		case err != nil:
			o.err = err
			return o
		case isLineStart && bytes.HasPrefix(part, []byte(`{"error":`)):
			o.err = errors.New(string(part))
			return o
		case isLineStart:
			isAnswer = bytes.HasPrefix(part, []byte(`{"answer":`))
		}

		isLineStart = !isPrefix
		if isLineStart && isAnswer && endsAtFirstAnswer {
			return o
		}
	}
}

// statusMiB returns a size from the process's status file, or 0 once it has exited.
func (s *measuredServer) statusMiB(field string) int {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.pid)) // see above
	return slices.Max(findNumbers(regexp.MustCompile(field+`:\s+(\d+) kB`), string(status))) >> 10
}

// findNumbers returns 0, followed by the number in the first group of each match.
func findNumbers(pattern *regexp.Regexp, text string) []int {
	numbers := []int{0}
	for _, match := range pattern.FindAllStringSubmatch(text, -1) {
		n, _ := strconv.Atoi(match[1]) // the group has only digits
		numbers = append(numbers, n)
	}
	return numbers
}

// crashReport returns the beginning of the runtime's report, or else of the log.
func (s *measuredServer) crashReport() string {
	log := s.stderr.String()
	return fmt.Sprintf("%.5000s", log[max(0, strings.Index(log, "fatal error")):])
}
