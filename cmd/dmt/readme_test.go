package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

const (
	readme  = "../../README.md"
	goGuide = "../../docs/go.md"
)

// block is one fenced block of a page.
type block struct {
	language string
	lines    []string
}

func (b block) text() string { return strings.Join(b.lines, "\n") + "\n" }

func blocksOf(t *testing.T, page string) []block {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	var blocks []block
	inside := false
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSuffix(line, "\n")
		language, fence := strings.CutPrefix(line, "```")
		switch {
		case fence && !inside:
			blocks = append(blocks, block{language: language})
		case !fence && inside:
			b := &blocks[len(blocks)-1]
			b.lines = append(b.lines, line)
		}
		inside = inside != fence
	}
	return blocks
}

// session is one command of a console block with its documented output.
type session struct {
	command string
	want    []string
}

func (b block) sessions() []session {
	var list []session
	for _, line := range b.lines {
		if command, ok := strings.CutPrefix(line, "$ "); ok {
			list = append(list, session{command: command})
			continue
		}
		last := &list[len(list)-1]
		last.want = append(last.want, line)
	}
	return list
}

// healthCommand matches the commands that show the latest health check. One slow response marks a
// member as unreachable until the next check.
var healthCommand = regexp.MustCompile(`^dmt (status|members)\b`)

// terminalCommand matches the commands whose table has another form on the reader's terminal than in a pipe.
var terminalCommand = regexp.MustCompile(`(?m)^dmt ((query|diff) [^|>\n]*)$`)

// run runs the command in dir, and returns an error unless it prints the documented output.
func (s session) run(dir string, members []string) error {
	cmd := exec.Command("bash", "-c", terminalCommand.ReplaceAllString(onCluster(s.command, members), "dmt-terminal $1"))
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "TZ=UTC", "DMT_ADDR="+members[0])
	var notes lineBuffer
	cmd.Stderr = &notes
	out, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("%s: %w\n%s", s.command, err, &notes)
	}
	// A page may omit stderr.
	want, now := onCluster(strings.Join(s.want, "\n"), members), time.Now()
	if !sameOutput(s.command, string(out), want, now) && !sameOutput(s.command, notes.String()+string(out), want, now) {
		return fmt.Errorf("%s prints\n%s%s\nwant\n%s", s.command, &notes, out, want)
	}
	return nil
}

// pages returns the paths of the README and all pages under docs/.
func pages(t *testing.T) []string {
	t.Helper()
	docs, err := filepath.Glob("../../docs/*.md")
	if err != nil || len(docs) == 0 {
		t.Fatalf("no pages in docs: %v", err)
	}
	return append([]string{readme}, docs...)
}

// TestDocs_CommandsDoWhatTheySay runs the Go programs and the console blocks of the README and docs/,
// page by page against one cluster, and compares their output. For commands in text
// blocks and in sentences, it only checks that the command and its flags exist.
func TestDocs_CommandsDoWhatTheySay(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	members := localCluster(t)
	for _, page := range pages(t) {
		dir := t.TempDir()
		blocks := blocksOf(t, page)
		for i, b := range blocks {
			if b.language == "go" && page != tutorial && page != goGuide { // they have their own tests
				checkProgram(t, onCluster(b.text(), members), blocks[i+1].text())
			}
			for _, line := range b.lines {
				if b.language == "text" && strings.HasPrefix(line, "dmt ") {
					checkCommand(t, page, line)
				}
			}
			if b.language != "console" || page == httpAPI { // that page has its own test and cluster
				continue
			}
			for _, s := range b.sessions() {
				if strings.HasPrefix(s.command, "go ") || s.command == "dmt local" {
					continue // covered by TestDocs_FromSource and by the cluster above
				}
				err := s.run(dir, members)
				if err != nil && healthCommand.MatchString(s.command) {
					err = awaitCommand("a healthy cluster", func() error { return s.run(dir, members) })
				}
				if err != nil {
					t.Errorf("%s: %v", page, err)
				}
			}
		}
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range regexp.MustCompile("`(dmt [a-z][^`]*)`").FindAllStringSubmatch(string(text), -1) {
			checkCommand(t, page, match[1])
		}
	}
}

// onCluster replaces the default addresses of "dmt local" with the addresses of the test's members.
func onCluster(command string, members []string) string {
	for i, port := range []string{"7171", "7172", "7173"} {
		command = strings.ReplaceAll(command, "127.0.0.1:"+port, members[i])
	}
	return command
}

// checkCommand reports a command line whose command or flags do not exist.
func checkCommand(t *testing.T, page, line string) {
	t.Helper()
	cmd, args, err := newRootCmd(cli.Streams{}, subcommands).Find(strings.Fields(line)[1:])
	if err == nil {
		cmd.InitDefaultHelpFlag()
		err = cmd.ParseFlags(args)
	}
	// prose may mention a flag without its value
	if err != nil && !strings.HasPrefix(err.Error(), "flag needs an argument") {
		t.Errorf("%s: %s: %v", page, line, err)
	}
}

// TestDocs_FromSource runs the documented "go" commands: a shortened demo and the installation.
// For "go test", it only checks that the packages exist.
func TestDocs_FromSource(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	if _, err := exec.LookPath("go"); err != nil {
		t.Skip("no go command")
	}
	bin := t.TempDir()
	run := func(command string) string {
		t.Helper()
		cmd := exec.Command("sh", "-c", command)
		cmd.Dir = "../.."
		cmd.Env = append(os.Environ(), "GOBIN="+bin)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", command, err, out)
		}
		return string(out)
	}
	number := regexp.MustCompile(`\d[\d,.]*`)
	shorter := strings.NewReplacer("dmt demo", "dmt demo --duration 8s --nodes 300", "go test", "go list",
		"go install", "go install -ldflags=-w") // debug information is slow to link
	for _, page := range pages(t) {
		for _, b := range blocksOf(t, page) {
			if b.language != "console" {
				continue
			}
			for _, s := range b.sessions() {
				if !strings.HasPrefix(s.command, "go ") {
					continue
				}
				out := run(shorter.Replace(s.command))
				if strings.Contains(s.command, "dmt demo") && !strings.HasSuffix(out, "verdict: ok\n") {
					t.Errorf("%s ends with\n%s\nwant a good verdict", s.command, out)
				}
				for _, line := range s.want { // the demo draws its numbers
					if line != "…" && !strings.Contains(number.ReplaceAllString(out, "N"), number.ReplaceAllString(line, "N")) {
						t.Errorf("%s prints\n%s\nwant a line like %q", s.command, out, line)
					}
				}
			}
		}
	}
	if _, err := os.Stat(filepath.Join(bin, "dmt")); err != nil {
		t.Errorf("not installed: %v", err)
	}
}

// TestExamples_Work runs every example of every command's help, as pasted.
func TestExamples_Work(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	addrs := strings.Join(localCluster(t), ",")
	dir := t.TempDir()
	write := func(name, text string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("rtt.csv", "timestamp,node,value\n1795428060,web-1,3\n")
	write("rtt.csv.gz", "timestamp,node,value\n1795428000,web-1,2\n")
	write("a.csv", "when,host,us\n1795428060,web-1,2\n")
	write("rtt.log", "1795428120,4\n")
	write("k6.csv", "metric_name,timestamp,metric_value,status\nhttp_req_duration,1795428000,12.5,200\n")
	write("totals.csv", "timestamp,node,value,count\n1795428000,web-1,2,40\n")
	write("b.csv", "when,host,us\n1795428000,web-2,3\n")
	write("app.log", "time=2026-11-23T10:00:00Z msg=served duration=12ms\n")
	env := append(os.Environ(), "TZ=UTC", "DMT_ADDR="+addrs, "DMT_NODES=50")
	run := func(line string) {
		t.Helper()
		cmd := exec.Command("bash", "-c", line)
		cmd.Dir, cmd.Env = dir, env
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", line, err, out)
		}
	}
	run("dmt add latency_us 1 --node web-1 --at 2026-11-23T10:00Z")
	run("dmt add latency_us 1 --node web-1 --at 2026-11-22T10:00Z")
	run("dmt add latency_us 1 --node web-1 --at 2026-10-22T10:00Z")
	run("dmt add latency_us 1 --node web-2 --at 1d")
	now := time.Now().UTC()
	run("dmt add latency_us 1 --node web-2 --at " + now.AddDate(0, 0, -now.Day()).Format(time.RFC3339)) // for --period last-month
	run("dmt add rtt_ms 1 --node web-1")
	run("dmt add rtt_us 1 --node web-1")
	run(`dmt add 'latency_us{status="200"}' 1 --node web-1`)
	run(`dmt add 'latency_us{route="/cart/pay",method="GET"}' 1 --node web-1`)
	run(`for age in 15m 65m; do dmt add 'latency_us{route="/cart/pay",method="GET"}' 1 --node web-1 --at $age || exit; done`)
	// Long-running commands are covered by scripts; here they are only parsed.
	longRunning := map[string]bool{"serve": true, "gateway": true, "local": true, "agent": true, "watch": true}
	// These commands need a cluster in a particular state, so they too are only parsed.
	needsSetup := map[string]bool{"join": true, "remove": true, "demo": true, "bench": true, "compact": true, "recover": true, "salvage": true, "verify": true, "delete": true, "quarantine": true, "release": true, "token": true, "import": true}
	for _, cmd := range newRootCmd(cli.Streams{}, subcommands).Commands() {
		for line := range strings.Lines(cmd.Example) {
			line = strings.TrimSpace(line)
			if longRunning[cmd.Name()] && !strings.Contains(line, "|") || needsSetup[cmd.Name()] {
				if err := parseCommandLine(line); err != nil {
					t.Errorf("%s: %v", line, err)
				}
				continue
			}
			run(strings.ReplaceAll(line, `"${fpath[1]}/_dmt"`, "_dmt"))
		}
		if cmd.Example == "" {
			t.Errorf("%s has no example", cmd.Name())
		}
	}
}

// parseCommandLine validates a dmt command line without running it.
func parseCommandLine(line string) error {
	root := newRootCmd(cli.Streams{}, subcommands)
	args := strings.Fields(line)[1:]
	cmd, _, err := root.Find(args)
	if err != nil {
		return err
	}
	cmd.RunE = func(*cobra.Command, []string) error { return nil }
	root.SetArgs(args)
	return root.ExecuteContext(context.Background())
}
