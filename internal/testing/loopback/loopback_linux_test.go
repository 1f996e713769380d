package loopback

import (
	"errors"
	"net"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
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

func TestFreeAddrs_CanBeBoundWhileProcessesStart(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the system has only one loopback address")
	}

	var starts sync.WaitGroup
	defer starts.Wait()
	var isDone atomic.Bool
	starts.Go(func() {
		for range 100 {
			_ = exec.Command("true").Run() // only its fork matters
		}
		isDone.Store(true)
	})

	for !isDone.Load() {
		addrs, err := FreeAddrs(1)
		if err != nil {
			t.Fatal(err)
		}
		l, err := net.Listen("tcp", addrs[0])
		if err != nil {
			t.Fatalf("FreeAddrs(1) = %v, which cannot be bound: %v", addrs, err)
		}
		l.Close()
	}
}
