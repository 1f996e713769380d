package listener

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"testing"
)

// answerDNS answers one query on a stream connection. Only a query of type A gets the addresses.
func answerDNS(conn net.Conn, addresses [][4]byte) {
	defer conn.Close()
	var length uint16
	if binary.Read(conn, binary.BigEndian, &length) != nil {
		return
	}
	message := make([]byte, length)
	if _, err := io.ReadFull(conn, message); err != nil {
		return
	}

	const headerBytes = 12
	nameEnd := headerBytes
	for message[nameEnd] != 0 {
		nameEnd += 1 + int(message[nameEnd])
	}
	if isTypeA := message[nameEnd+2] == 1; !isTypeA {
		addresses = nil
	}

	message = message[:nameEnd+5] // the header and the question
	copy(message[2:], []byte{0x81, 0x80, 0, 1, 0, byte(len(addresses)), 0, 0, 0, 0})
	for _, a := range addresses {
		message = append(message, 0xc0, headerBytes, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4) // name, type, class, TTL, length
		message = append(message, a[:]...)
	}
	conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(message))), message...))
}

// Each name has one address, because the resolver would open sockets to sort several.
func TestCheckLoopback_ResolvesAHostName(t *testing.T) {
	defer func(r *net.Resolver) { net.DefaultResolver = r }(net.DefaultResolver)
	f := func(wantLoopback bool, address [4]byte) {
		t.Helper()
		net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
			client, server := net.Pipe()
			go answerDNS(server, [][4]byte{address})
			return client, nil
		}}

		if err := checkLoopback(t.Context(), "member.test:7171"); (err == nil) != wantLoopback {
			t.Errorf("checkLoopback of a name for %v = %v, want success: %v", address, err, wantLoopback)
		}
	}

	f(true, [4]byte{127, 0, 0, 1})
	f(false, [4]byte{192, 0, 2, 1})
}
