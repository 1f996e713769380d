// Package loopback chooses local addresses for servers that bind them later, or
// bind them again after a restart.
//
// An unbound port of 127.0.0.1 does not stay free: the kernel may give it to any
// other listener or outgoing connection. Linux routes all of 127.0.0.0/8 to the
// loopback interface and connects from 127.0.0.1, so a port of a random address
// in that range has no such competition.
package loopback

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
)

// FreeAddrs returns n distinct, unused TCP addresses. It picks random IPs in 127.0.0.0/8, so that
// other programs are unlikely to take them. Systems such as macOS have only 127.0.0.1, and lack
// this protection.
func FreeAddrs(n int) (addrs []string, err error) {
	var listeners []net.Listener // kept open until the function returns, so that the ports are distinct
	defer func() {
		for _, l := range listeners {
			err = errors.Join(err, l.Close())
		}
	}()
	for range n {
		l, err := net.Listen("tcp", fmt.Sprintf("127.%d.%d.%d:0", 1+rand.N(254), rand.N(256), 1+rand.N(254)))
		if err != nil {
			l, err = net.Listen("tcp", "127.0.0.1:0")
		}
		if err != nil {
			return nil, fmt.Errorf("find a free loopback address: %w", err)
		}
		listeners, addrs = append(listeners, l), append(addrs, l.Addr().String())
	}
	return addrs, nil
}
