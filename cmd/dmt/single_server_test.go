package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// TestDocs_SingleServerGrowsToThree follows docs/single-server.md after the installation. It then kills the first
// server, and repeats the page's query on the other two.
func TestDocs_SingleServerGrowsToThree(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	m := newMachines(t)

	blocks := blocksOf(t, "../../docs/single-server.md")
	isAboutSecond := func(b block) bool { return strings.Contains(b.text(), "db-2") }
	first := slices.IndexFunc(blocks, isAboutSecond)
	last := len(blocks) - 1

	// The page only says to repeat the steps of db-2.
	toThird := strings.NewReplacer("db-2", "db-3", "10.0.0.2", "10.0.0.3")
	for _, b := range blocks[first:last] {
		lines := slices.Clone(b.lines)
		for i, line := range lines {
			if !strings.HasPrefix(line, "join") {
				lines[i] = toThird.Replace(line)
			}
		}
		blocks = slices.Insert(blocks, len(blocks)-1, block{b.language, lines})
	}
	for _, b := range blocks {
		m.follow(b)
	}

	check(t, m.services["db-1"].Kill())
	m.follow(blocks[first-1])
}

// machines simulates the hosts of a page. Each has a directory as its root and a loopback address.
type machines struct {
	t        *testing.T
	dir      string
	addrs    *strings.Replacer
	exports  map[string]string      // the export commands so far, by host
	services map[string]*os.Process // by host
}

func newMachines(t *testing.T) *machines {
	addrs, err := loopback.FreeAddrs(4)
	check(t, err)
	if strings.HasPrefix(addrs[0], "127.0.0.1:") {
		t.Skip("the system has only one loopback address")
	}

	pairs := []string{"127.0.0.1:8125", addrs[3], "127.0.0.1/8125", strings.Replace(addrs[3], ":", "/", 1)}
	for i, addr := range addrs[:3] {
		host, _, err := net.SplitHostPort(addr)
		check(t, err)
		pairs = append(pairs, fmt.Sprintf("10.0.0.%d:7171", i+1), addr, fmt.Sprint("10.0.0.", i+1), host)
	}

	m := &machines{t, t.TempDir(), strings.NewReplacer(pairs...), make(map[string]string), make(map[string]*os.Process)}
	for _, host := range []string{"db-1", "db-2", "db-3", "web-1"} {
		check(t, os.MkdirAll(filepath.Join(m.dir, host, "etc/dmt"), 0o700))
	}
	return m
}

// machinePath matches a directory of dmt, with the host that scp puts before it.
var machinePath = regexp.MustCompile(`(?:([\w-]+):)?(/etc/dmt|/var/lib/dmt)`)

// localise replaces the addresses and paths in a text for host.
func (m *machines) localise(host, text string) string {
	return machinePath.ReplaceAllStringFunc(m.addrs.Replace(text), func(path string) string {
		if remote, path, ok := strings.Cut(path, ":"); ok {
			return filepath.Join(m.dir, remote, path)
		}
		return filepath.Join(m.dir, host, path)
	})
}

// follow writes the file of an ini block, or runs the commands of a shellsession block.
func (m *machines) follow(b block) {
	switch b.language {
	case "ini":
		path, host, _ := strings.Cut(strings.TrimPrefix(b.lines[0], "# "), " on ")
		check(m.t, os.WriteFile(m.localise(host, path), []byte(m.localise(host, b.text())), 0o600))
	case "shellsession":
		host, _, _ := strings.Cut(b.lines[0], "# ")
		b.lines = strings.Split(strings.ReplaceAll(b.text(), host+"# ", "$ "), "\n")
		for _, s := range b.sessions() {
			m.run(host, s)
		}
	}
}

// run runs a command on host. It compares the output only if the page shows some.
func (m *machines) run(host string, s session) {
	command := m.localise(host, s.command)
	if unit, ok := strings.CutPrefix(command, "systemctl enable --now "); ok {
		m.startUnit(host, unit)
		return
	}
	if strings.HasPrefix(command, "export ") {
		m.exports[host] += command + "\n"
		return
	}

	want := strings.TrimSpace(strings.Join(s.want, "\n"))
	if want == "" {
		command = "{ " + command + "; } >/dev/null"
	}
	s = session{"scp() { cp \"$@\"; }; chgrp() { :; }\n" + m.exports[host] + command, []string{want}}
	run := func() error { return s.run(filepath.Join(m.dir, host), []string{"", "", ""}) }

	// Only commands that read have output. They wait for the token, the agent's values or the new voters.
	if want == "" {
		check(m.t, run())
	} else {
		check(m.t, awaitCommand(command, run))
	}
}

// startUnit runs the command of a systemd unit until the test ends, and waits until it is ready.
func (m *machines) startUnit(host, unit string) {
	command := findIn(m.t, readDoc(m.t, "systemd/"+unit+".service"), `ExecStart=/usr/local/bin/(.*)`)

	var out, log lineBuffer
	cmd := exec.CommandContext(m.t.Context(), "bash", "-c", "exec "+m.localise(host, command))
	cmd.Stdout, cmd.Stderr = &out, &log
	check(m.t, cmd.Start())
	m.t.Cleanup(func() { _ = cmd.Wait() }) // it reports the kill
	m.services[host] = cmd.Process

	check(m.t, await(unit+" on "+host, func() error {
		if !strings.HasPrefix(out.String(), "ready") {
			return fmt.Errorf("it is not ready:\n%s", &log)
		}
		return nil
	}))
}
