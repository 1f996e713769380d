package client_test

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// clusterExamples matches the examples that call startServer. Only the full run builds the command for them.
const clusterExamples = `^Example(Client|Handle_AddSketchAt|NewMedianTracker_cluster|RecorderOptions_spool)`

// serverDir holds the command and the data of the examples. It is empty until buildCommand has run.
var serverDir string

func TestMain(m *testing.M) {
	if !testenv.Full() {
		if err := flag.Set("test.skip", clusterExamples); err != nil {
			log.Fatal(err)
		}
	}

	testenv.ReduceGC()
	m.Run()

	if err := os.RemoveAll(serverDir); err != nil {
		log.Fatal(err)
	}
}

// buildCommand returns the path of the dmt command. These tests may not import the server; see package integration.
var buildCommand = sync.OnceValue(func() string {
	var err error
	serverDir, err = os.MkdirTemp("", "dmt-example")
	if err != nil {
		log.Fatal(err)
	}

	if out, err := exec.Command("go", "build", "-ldflags=-s", "-o", serverDir, "../cmd/dmt").CombinedOutput(); err != nil {
		log.Fatalf("build dmt: %v\n%s", err, out)
	}
	return filepath.Join(serverDir, "dmt")
})

// startServer starts a one-member cluster for the examples and returns its address. In your own tests, use package
// clustertest.
func startServer() (addr string, stop func()) {
	command := buildCommand()
	dir, err := os.MkdirTemp(serverDir, "data")
	if err != nil {
		log.Fatal(err)
	}

	member := exec.Command(command, "serve", "--addr", "127.0.0.1:0", "--dir", dir, "--min-free-disk", "1MiB", "--log-level", "error")
	member.Env = append(os.Environ(), "XDG_CONFIG_HOME="+serverDir) // for the default member secret
	member.Stderr = os.Stderr
	out, err := member.StdoutPipe()
	if err != nil {
		log.Fatal(err)
	}
	if err := member.Start(); err != nil {
		log.Fatal(err)
	}

	stop = func() {
		if err := member.Process.Kill(); err != nil {
			log.Fatal(err)
		}
		if err := member.Wait(); !errors.As(err, new(*exec.ExitError)) {
			log.Fatalf("wait for the killed member: %v", err)
		}
	}
	if _, err := fmt.Fscanf(out, "ready\n%s", &addr); err != nil {
		stop()
		log.Fatalf("read the address of the member: %v", err)
	}
	return addr, stop
}
