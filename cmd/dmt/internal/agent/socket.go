package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

const (
	// maxPacket bounds a datagram. UDP carries 65,507 bytes at most; what is
	// longer on a Unix socket is cut, and its last line refused.
	maxPacket = 64 << 10

	// drainFor is how long a socket is still read when the agent stops: what
	// has arrived by then is in the kernel and takes milliseconds to read.
	drainFor = 100 * time.Millisecond

	// minDatagramCost is less than any datagram takes of the receive buffer, with its bookkeeping.
	minDatagramCost = 128
)

// socket is where lines of StatsD arrive.
type socket struct {
	source string // for the log
	place  string // address or path
	path   string // to be removed, if any
	conn   datagramConn
	drops  *dropMonitor // nil for a Unix socket, where the sender blocks or gets an error instead
}

type datagramConn interface {
	net.Conn
	syscall.Conn
	SetReadBuffer(bytes int) error
}

// listenUDP opens a UDP socket. Whoever reaches it may add values, so one that
// others than this machine reach needs to be allowed.
func listenUDP(ctx context.Context, address string, insecure bool) (*socket, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, cli.UsageError{Err: fmt.Errorf("--statsd: %w", err)}
	}
	ips := []net.IP{net.IPv4zero} // no host: every address of this machine
	if host != "" {
		if ips, err = net.DefaultResolver.LookupIP(ctx, "ip", host); err != nil {
			return nil, cli.UsageError{Err: fmt.Errorf("--statsd: %w", err)}
		}
	}
	for _, ip := range ips {
		if !ip.IsLoopback() && !insecure {
			return nil, cli.Usagef("--statsd: %s is reached from other machines, and whoever reaches it may add values; listen on 127.0.0.1, or add --insecure", address)
		}
	}
	var config net.ListenConfig
	conn, err := config.ListenPacket(ctx, "udp", net.JoinHostPort(ips[0].String(), port))
	if err != nil {
		return nil, fmt.Errorf("--statsd: %w", err)
	}
	udp, ok := conn.(*net.UDPConn)
	if !ok {
		panic("dmt: a UDP socket that is none")
	}
	return &socket{source: "udp", place: udp.LocalAddr().String(), conn: udp}, nil
}

// listenUnix opens a Unix datagram socket. A file that an agent left there
// that was killed is replaced, one that somebody listens on is not.
func listenUnix(path string) (*socket, error) {
	if info, err := os.Lstat(path); err == nil {
		if info.Mode().Type() != fs.ModeSocket {
			return nil, cli.Usagef("--statsd-socket: %s exists and is no socket", path)
		}
		if c, err := net.Dial("unixgram", path); err == nil {
			return nil, errors.Join(cli.Failuref("--statsd-socket: somebody listens on %s", path), c.Close())
		}
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("--statsd-socket: %w", err)
		}
	}
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		return nil, fmt.Errorf("--statsd-socket: %w", err)
	}
	// Programs of other users send here too: that takes the right to write.
	if err := os.Chmod(path, 0o722); err != nil {
		return nil, errors.Join(fmt.Errorf("--statsd-socket: %w", err), conn.Close())
	}
	return &socket{source: "unix", place: path, path: path, conn: conn}, nil
}

// read hands packets to the sink until stop, and returns why it could not go
// on otherwise.
func (s *socket) read(k *sink) error {
	buffer := make([]byte, maxPacket+1) // one more than may be, to see that it is
	for {
		n, err := s.conn.Read(buffer)
		if n > 0 {
			k.packet(s.source, string(buffer[:n]), n > maxPacket)
		}
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return s.drain(k, buffer)
		case err != nil:
			return fmt.Errorf("read %s: %w", s.place, err)
		}
	}
}

// drain reads the datagrams still queued at a UDP socket after drainFor, which would be lost
// without being counted as dropped. It reads at most one full buffer, since senders may go on.
func (s *socket) drain(k *sink, buffer []byte) error {
	if s.drops == nil {
		return nil
	}
	return control(s.conn, func(fd uintptr) error {
		for left := 2 * s.drops.granted; left > 0; { // Linux holds twice the granted size
			n, ok, err := readQueued(fd, buffer)
			if err != nil {
				return fmt.Errorf("read %s: %w", s.place, err)
			}
			if !ok {
				break
			}
			if n > 0 {
				k.packet(s.source, string(buffer[:n]), false)
			}
			left -= int64(max(n, minDatagramCost))
		}
		return nil
	})
}

// stop makes read return once it has read what had arrived.
func (s *socket) stop() error { return s.conn.SetReadDeadline(time.Now().Add(drainFor)) }

func closeSockets(sockets []*socket) error {
	var err error
	for _, s := range sockets {
		if s.drops != nil {
			s.drops.check() // the counter ends with the socket
		}
		err = errors.Join(err, s.conn.Close())
		if s.path != "" {
			err = errors.Join(err, os.Remove(s.path))
		}
	}
	return err
}
