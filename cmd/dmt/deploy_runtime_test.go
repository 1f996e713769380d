package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
)

// This file stands in for a container engine, without privileges. A container is a process
// with a loopback address and a root directory of its own. Ports and mount points in its
// arguments and environment are mapped to those. Host names stay as they are, and a DNS
// server of the test resolves them.

// dnsVariable is the environment variable with the address of the test's DNS server.
const dnsVariable = "TEST_DNS_SERVER"

// mainInContainer runs main with the test's DNS server as its resolver.
func mainInContainer() {
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "udp", os.Getenv(dnsVariable))
	}}
	mainWithoutProgress()
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// container is a simulated container that runs a member or a gateway, configured from a deployment file.
type container struct {
	host, port        string // address at which other containers reach this one
	args, env         []string
	dataPath, tlsPath string // mount points

	engine *engine
	addr   netip.AddrPort
	root   string
	cmd    *exec.Cmd // nil while the container is stopped
	log    lineBuffer
}

type engine struct {
	t          *testing.T
	containers []*container
	dns        net.PacketConn
}

// newEngine gives each container an address and an empty volume, without starting it.
func newEngine(t *testing.T, containers []*container) *engine {
	addrs, err := loopback.FreeAddrs(len(containers))
	check(t, err)
	e := &engine{t: t, containers: containers}
	e.dns, err = net.ListenPacket("udp", "127.0.0.1:0")
	check(t, err)
	t.Cleanup(func() { check(t, e.dns.Close()) })
	for i, c := range containers {
		c.engine, c.addr, c.root = e, netip.MustParseAddrPort(addrs[i]), t.TempDir()
		c.newVolume()
		t.Cleanup(func() {
			if c.cmd != nil {
				_ = c.cmd.Wait() // killed with the test's context
			}
			if t.Failed() {
				t.Logf("log of %s:\n%s", c.host, &c.log)
			}
		})
	}
	go e.serveDNS()
	return e
}

// serveDNS answers queries until the socket is closed.
func (e *engine) serveDNS() {
	const headerSize, typeA, nameError = 12, 1, 3
	for query := make([]byte, 1500); ; {
		_, from, err := e.dns.ReadFrom(query)
		if err != nil {
			return
		}
		name, end := "", headerSize
		for ; query[end] > 0; end += 1 + int(query[end]) {
			name += string(query[end+1:][:query[end]]) + "."
		}
		// An authoritative response that repeats the ID and the question.
		reply := append([]byte{query[0], query[1], 0x85, nameError, 0, 1, 0, 0, 0, 0, 0, 0}, query[headerSize:end+5]...)
		for _, c := range e.containers {
			if name != c.host+"." {
				continue
			}
			reply[3] = 0 // response code NOERROR
			if binary.BigEndian.Uint16(query[end+1:]) == typeA {
				reply[7] = 1 // one answer: name, type, class, TTL, length, address
				reply = append(append(reply, 0xc0, headerSize, 0, typeA, 0, 1, 0, 0, 0, 0, 0, 4), c.addr.Addr().AsSlice()...)
			}
		}
		_, _ = e.dns.WriteTo(reply, from) // the resolver retries
	}
}

// newVolume replaces the data volume with a freshly formatted one.
func (c *container) newVolume() {
	dir := c.root + c.dataPath
	check(c.engine.t, errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o770), os.Mkdir(dir+"/lost+found", 0)))
}

// mountSecret creates or updates the TLS volume as the kubelet does: each file is a
// symbolic link through "..data", which is replaced atomically.
func (c *container) mountSecret(files []string, mode os.FileMode) {
	t, dir := c.engine.t, c.root+c.tlsPath
	check(t, os.MkdirAll(dir, 0o755))
	version, err := os.MkdirTemp(dir, "..version")
	check(t, err)
	for _, file := range files {
		name := filepath.Base(file)
		data, err := os.ReadFile(file)
		check(t, errors.Join(err, os.WriteFile(filepath.Join(version, name), data, mode)))
		if err := os.Symlink("..data/"+name, filepath.Join(dir, name)); !errors.Is(err, os.ErrExist) {
			check(t, err)
		}
	}
	check(t, errors.Join(os.Symlink(version, dir+"/..new"), os.Rename(dir+"/..new", dir+"/..data")))
}

// command returns dmt with the given arguments, inside the container.
func (c *container) command(args []string) *exec.Cmd {
	pairs := []string{
		c.dataPath + "/", c.root + c.dataPath + "/", c.tlsPath + "/", c.root + c.tlsPath + "/",
		"=:" + c.port, "=" + c.addr.String(), "127.0.0.1:" + c.port, c.addr.String(),
	}
	for _, peer := range c.engine.containers {
		pairs = append(pairs, peer.host+":"+peer.port, fmt.Sprintf("%s:%d", peer.host, peer.addr.Port()))
	}
	mapping := strings.NewReplacer(pairs...)
	cmd := exec.CommandContext(c.engine.t.Context(), "dmt-container")
	cmd.Dir = c.root + c.dataPath
	cmd.Env = []string{dnsVariable + "=" + c.engine.dns.LocalAddr().String(), "DMT_TIMEOUT=" + testTimeout.String()}
	if args[0] != "serve" && args[0] != "gateway" {
		cmd.Env = append(cmd.Env, "DMT_ADDR="+c.addr.String()) // the default address, mapped to this container
	}
	for _, arg := range args {
		cmd.Args = append(cmd.Args, mapping.Replace(arg))
	}
	for _, variable := range c.env {
		cmd.Env = append(cmd.Env, mapping.Replace(variable))
	}
	return cmd
}

func (c *container) start() {
	c.cmd = c.command(c.args)
	c.cmd.Stderr = &c.log
	check(c.engine.t, c.cmd.Start())
}

func (c *container) stop() {
	check(c.engine.t, errors.Join(c.cmd.Process.Signal(syscall.SIGTERM), c.cmd.Wait()))
	c.cmd = nil
}

// exec runs a dmt command line in the container until it succeeds with want in its output.
func (c *container) exec(line, want string) {
	c.engine.t.Helper()
	check(c.engine.t, awaitCommand(fmt.Sprintf("%q to print %q", line, want), func() error {
		out, err := c.command(strings.Fields(line)[1:]).CombinedOutput()
		if err != nil || !strings.Contains(string(out), want) {
			return errors.Join(err, fmt.Errorf("it prints %q", out))
		}
		return nil
	}))
}
