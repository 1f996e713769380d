package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// testTimeout is how long a test waits for an expected event. It is far longer than any step takes
// on an idle machine.
const testTimeout = 2 * time.Minute

// testRoundTrip is the --max-round-trip of "dmt serve" in tests. It gives an election timeout
// of 1.5 s. A larger value tolerates longer pauses of the machine, but every cluster waits
// for one or two timeouts when it starts.
const testRoundTrip = 300 * time.Millisecond

// minParallel is the lower bound for the default of -test.parallel. Most tests here wait for
// elections and timeouts, so one test per core would leave a small machine idle.
const minParallel = 10

// TestMain lets the test binary act as dmt when scripts and process tests start it under that name.
func TestMain(m *testing.M) {
	// Output must not depend on the speed of the machine. So "dmt local" holds no election for a
	// pause of less than 5 s, and slow commands print no progress.
	local := slices.IndexFunc(subcommands, func(c subcommand) bool { return c.name == "local" })
	subcommands[local].build = func(s cli.Streams) *cobra.Command { return newLocalCmd(s, &localArgs{timeoutScale: 5}) }

	cli.Must(flag.Set("test.parallel", strconv.Itoa(max(minParallel, runtime.GOMAXPROCS(0)))))
	if filepath.Base(os.Args[0]) != "dmt" { // child commands inherit the timeout, unless a test overrides it
		cli.Must(os.Setenv("DMT_TIMEOUT", testTimeout.String()))
		cli.Must(os.Setenv("LC_ALL", "C")) // the manual's spreadsheets have decimal points
	}
	testscript.Main(withOwnConfigDir{m}, map[string]func(){
		"dmt": mainWithoutProgress, "dmt-crash": mainWithCrash, "dmt-container": mainInContainer, "fake-prometheus": mainFakePrometheus,
		"dmt-terminal": mainOnTerminal,
	})
}

// withOwnConfigDir keeps the default member secret of the tests out of the user's configuration directory.
type withOwnConfigDir struct{ *testing.M }

func (m withOwnConfigDir) Run() int {
	defer testenv.OwnConfigDir()()
	return m.M.Run()
}

func mainWithoutProgress() { runProcess(0) }

// mainOnTerminal runs dmt as if its standard output were a terminal.
func mainOnTerminal() {
	os.Exit(run(context.Background(), os.Args[1:], cli.Streams{In: os.Stdin, Out: os.Stdout, Err: os.Stderr, OutTerminal: true}))
}

// TestScripts runs the command scripts in testdata/script.
func TestScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata/script",
		RequireExplicitExec: true,
		Setup:               setupScript,
		Condition:           scriptCondition,
		Cmds: map[string]func(ts *testscript.TestScript, neg bool, args []string){
			"alarm":     scriptAlarm,
			"cluster":   scriptCluster,
			"damage":    scriptDamage,
			"exits":     scriptExits,
			"follows":   scriptFollows,
			"get":       scriptGet,
			"listening": scriptListening,
			"otlp":      scriptOTLP,
			"ports":     scriptPorts,
			"ready":     scriptReady,
			"send":      scriptSend,
			"waitfor":   scriptWaitFor,
			"until":     scriptUntil,
			"up":        scriptUp,
			"victoria":  scriptVictoria,
		},
	})
}

// scriptCondition defines the condition [full], which holds with DMT_TEST_FULL=1.
func scriptCondition(name string) (bool, error) {
	if name != "full" {
		return false, fmt.Errorf("unknown condition %q", name)
	}
	return testenv.Full(), nil
}

// quickScripts are the scripts that are not long. They cover the main job, up to a demo that kills its leader.
var quickScripts = []string{"add", "demo", "query", "version"}

// setupScript sets generous timeouts for a script, and sets $GONE to an address with no listener.
func setupScript(env *testscript.Env) error {
	if name := strings.TrimPrefix(filepath.Base(env.WorkDir), "script-"); !slices.Contains(quickScripts, name) {
		testenv.Long(env.T())
	}

	gone, err := loopback.FreeAddrs(1)
	if err != nil {
		return err
	}
	env.Setenv("GONE", gone[0])
	env.Setenv("DMT_ADDR", gone[0]) // a developer's own cluster may be at the default
	env.Setenv("DMT_MAX_ROUND_TRIP", testRoundTrip.String())
	env.Setenv("DMT_TIMEOUT", testTimeout.String())
	env.Setenv("TZ", "UTC")
	env.Setenv("XDG_CONFIG_HOME", os.Getenv("XDG_CONFIG_HOME"))
	env.Setenv("MONTH_AGO", time.Now().UTC().AddDate(0, 0, -30).Format(time.DateOnly))
	env.Values[otlpBegin{}] = time.Now().Add(-5 * time.Minute)
	return nil
}

// scriptCluster implements "cluster [MEMBERS [FLAG...]]". It starts a cluster for the script, with
// one member by default, and sets DMT_ADDR. The flags are passed to "dmt local".
func scriptCluster(ts *testscript.TestScript, _ bool, args []string) {
	members, flags := "1", []string(nil)
	if len(args) > 0 {
		members, flags = args[0], args[1:]
	}
	addrs, stop, err := startCluster(ts.MkAbs("cluster"), append([]string{"--members", members}, flags...)...)
	ts.Check(err)
	ts.Defer(func() { ts.Check(stop()) })
	ts.Setenv("DMT_ADDR", addrs)
}

// startCluster runs "dmt local" in this process until stop is called.
func startCluster(dir string, args ...string) (addrs string, stop func() error, err error) {
	ctx, cancel := context.WithCancel(context.Background())
	out, stderr := &lineBuffer{lines: make(chan string, 16)}, &lineBuffer{}
	done := make(chan int, 1)
	go func() {
		done <- run(ctx, append([]string{"local", "--dir", dir, "--addr", "127.0.0.1:0"}, args...), cli.Streams{Out: out, Err: stderr})
	}()
	stop = func() error {
		cancel()
		if code := <-done; code != cli.ExitOK {
			return fmt.Errorf("local exits with %d: %s", code, stderr)
		}
		return nil
	}
	timeout := time.After(testTimeout)
	for line := range 2 {
		select {
		case addrs = <-out.lines:
		case code := <-done:
			cancel()
			return "", nil, fmt.Errorf("local exits with %d: %s", code, stderr)
		case <-timeout:
			cancel()
			return "", nil, fmt.Errorf("local prints %d of 2 lines in %v: %s", line, testTimeout, stderr)
		}
	}
	return addrs, stop, nil
}

// scriptExits implements "exits CODE PROGRAM ARG...".
func scriptExits(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: exits CODE PROGRAM ARG...")
	}
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	got := 0
	err = ts.Exec(args[1], args[2:]...)
	if exit := (*exec.ExitError)(nil); errors.As(err, &exit) {
		got = exit.ExitCode()
	} else {
		ts.Check(err)
	}
	if got != want {
		ts.Fatalf("%q exits with %d, want %d", args[1:], got, want)
	}
}

// scriptFollows implements "follows CODE PROGRAM ARG...". Like "exits", it runs a command that fails. It
// then runs the suggested command in a shell, which must succeed, and leaves its output for further checks.
func scriptFollows(ts *testscript.TestScript, neg bool, args []string) {
	scriptExits(ts, neg, args)

	suggestion := regexp.MustCompile(`(?m)^Try.*:\n  (dmt .*)$`).FindStringSubmatch(ts.ReadFile("stderr"))
	if suggestion == nil {
		ts.Fatalf("%q suggests no command", args[1:])
	}
	ts.Check(ts.Exec("sh", "-c", suggestion[1]))
}

// scriptPorts implements "ports NAME...": sets each variable to an address on
// loopback that was free a moment ago.
func scriptPorts(ts *testscript.TestScript, _ bool, names []string) {
	addrs, err := loopback.FreeAddrs(len(names))
	ts.Check(err)
	for i, name := range names {
		ts.Setenv(name, addrs[i])
	}
}

// scriptReady implements "ready FILE". It waits until a background member or cluster has written
// "ready" to FILE, and sets DMT_ADDR to its addresses.
func scriptReady(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) != 1 {
		ts.Fatalf("usage: ready FILE")
	}
	ts.Check(await(args[0]+" to say ready", func() error {
		text, err := os.ReadFile(ts.MkAbs(args[0]))
		if err != nil {
			return err
		}
		output := strings.Split(string(text), "\n")
		if len(output) < 3 || output[0] != "ready" {
			return fmt.Errorf("the file contains %q", text)
		}
		ts.Setenv("DMT_ADDR", output[1])
		return nil
	}))
}

// scriptWaitFor implements "waitfor PATTERN FILE": waits until FILE, which a command in
// the background writes, has a match of the regular expression.
func scriptWaitFor(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 {
		ts.Fatalf("usage: waitfor PATTERN FILE")
	}
	pattern, err := regexp.Compile("(?m)" + args[0])
	ts.Check(err)
	ts.Check(await(args[1]+" to match "+args[0], func() error {
		text, err := os.ReadFile(ts.MkAbs(args[1]))
		if err == nil && !pattern.Match(text) {
			err = fmt.Errorf("it contains %q", text)
		}
		return err
	}))
}

// scriptUntil implements "until PATTERN PROGRAM ARG...": repeats a command until its stdout or stderr
// matches, and leaves that output for further checks. It is for output that one slow response
// changes, such as the health of members.
func scriptUntil(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: until PATTERN PROGRAM ARG...")
	}
	pattern, err := regexp.Compile("(?m)" + args[0])
	ts.Check(err)
	ts.Check(awaitCommand("a match of "+args[0], func() error {
		err := ts.Exec(args[1], args[2:]...)
		if out := ts.ReadFile("stdout") + ts.ReadFile("stderr"); err != nil || !pattern.MatchString(out) {
			return errors.Join(fmt.Errorf("the command prints %q", out), err)
		}
		return nil
	}))
}

// scriptUp implements "up ADDR...". It waits until the members at those addresses are ready.
func scriptUp(ts *testscript.TestScript, _ bool, addrs []string) {
	for _, addr := range addrs {
		ts.Check(awaitReady(addr))
	}
}

func awaitReady(addr string) error {
	return await("member at "+addr+" to be ready", func() error {
		res, err := http.Get("http://" + addr + "/readyz")
		if err != nil {
			return err
		}
		defer res.Body.Close()
		if res.StatusCode != http.StatusOK {
			return errors.New(res.Status)
		}
		return nil
	})
}

// await retries f until it succeeds. After testTimeout, it returns an error with the event's
// description and f's last error.
func await(event string, f func() error) error {
	return retryEvery(20*time.Millisecond, event, f)
}

// awaitCommand is like await for an f that starts a process. At the rate of await, that would
// occupy a core.
func awaitCommand(event string, f func() error) error {
	return retryEvery(400*time.Millisecond, event, f)
}

func retryEvery(interval time.Duration, event string, f func() error) error {
	deadline := time.Now().Add(testTimeout)
	pause := time.NewTicker(interval)
	defer pause.Stop()
	for {
		err := f()
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("waited %v for %s: %w", testTimeout, event, err)
		}
		<-pause.C
	}
}
