package loopback

import (
	"errors"
	"net"
	"syscall"
	"testing"
)

func TestFreeAddrs_StayFreeWhenThePortIsTakenOnLocalhost(t *testing.T) {
	addrs, err := FreeAddrs(3)
	if err != nil || len(addrs) != 3 {
		t.Fatalf("FreeAddrs(3) = %v, %v", addrs, err)
	}
	for _, addr := range addrs {
		host, port, err := net.SplitHostPort(addr)
		if err != nil || !net.ParseIP(host).IsLoopback() {
			t.Fatalf("%s is not a loopback address: %v", addr, err)
		}
		if other, err := net.Listen("tcp", "127.0.0.1:"+port); err == nil {
			defer other.Close()
		} else if !errors.Is(err, syscall.EADDRINUSE) {
			t.Fatal(err)
		}
		l, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
	}
}
