package main

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// crashes maps the first word of the runtime's crash message to a function that causes that crash.
var crashes = map[string]func(){
	"panic": func() { panic("on request") },
	"fatal": new(sync.Mutex).Unlock,
}

// mainWithCrash runs main with an extra goroutine, which triggers the kind of crash named on stdin.
func mainWithCrash() {
	go func() {
		var kind string
		if _, err := fmt.Scanln(&kind); err == nil {
			crashes[kind]()
		}
	}()
	mainWithoutProgress()
}

// The systemd units do not restart after exit code 2, the runtime's default for a crash.
func TestMain_CrashEndsWithSIGABRT(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for kind := range crashes {
		for _, args := range []string{"serve --addr 127.0.0.1:0", "agent --statsd 127.0.0.1:0"} {
			cmd := exec.CommandContext(t.Context(), "sh", "-c", "ulimit -c 0; exec dmt-crash "+args)
			var stderr lineBuffer
			cmd.Dir, cmd.Env, cmd.Stderr = t.TempDir(), append(os.Environ(), "GOTRACEBACK="), &stderr
			stdin, err := cmd.StdinPipe()
			if err != nil {
				t.Fatal(err)
			}
			stdout, err := cmd.StdoutPipe()
			if err != nil {
				t.Fatal(err)
			}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			bufio.NewScanner(stdout).Scan() // wait for the "ready" line
			if _, err := fmt.Fprintln(stdin, kind); err != nil {
				t.Error(err)
			}
			if err := cmd.Wait(); !strings.Contains(fmt.Sprint(err), "signal: abort") || !strings.Contains(stderr.String(), kind) {
				t.Errorf("dmt %s ends with %v after a %s, want SIGABRT:\n%s", args, err, kind, &stderr)
			}
		}
	}
}
