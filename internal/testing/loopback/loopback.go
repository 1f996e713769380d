// Package loopback chooses local addresses for servers that bind them later, or
// bind them again after a restart.
//
// An unbound port of 127.0.0.1 does not stay free: the kernel may give it to any
// other listener or outgoing connection. Linux routes all of 127.0.0.0/8 to the
// loopback interface and connects from 127.0.0.1, so a random address in that
// range competes only with sockets on all addresses. The kernel gives those no
// port below its ephemeral range.
package loopback

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"syscall"
)

// Linux's ephemeral ports begin at 32768 by default.
const minPort, maxPort = 20000, 32767

// FreeAddrs returns n distinct, unused TCP addresses, with random IPs in 127.0.0.0/8. Systems such
// as macOS have only 127.0.0.1, where other programs may take them.
func FreeAddrs(n int) (addrs []string, err error) {
	var probes []net.Listener // kept open until the function returns, so that the ports of 127.0.0.1 are distinct
	defer func() {
		for _, p := range probes {
			err = errors.Join(err, p.Close())
		}
	}()

	for len(addrs) < n {
		// The probe has another IP, because a process that is forked meanwhile holds it open until its exec.
		port := minPort + rand.N(maxPort-minPort+1)
		addr, probe := randomAddr(port), randomAddr(port)
		tcp, err := net.Listen("tcp", probe)
		if errors.Is(err, syscall.EADDRINUSE) {
			continue
		}
		if err != nil {
			if tcp, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
				return nil, fmt.Errorf("find a free loopback address: %w", err)
			}
			addr = tcp.Addr().String()
		}
		probes = append(probes, tcp)
		addrs = append(addrs, addr)
	}
	return addrs, nil
}

func randomAddr(port int) string {
	return fmt.Sprintf("127.%d.%d.%d:%d", 1+rand.N(254), rand.N(256), 1+rand.N(254), port)
}
