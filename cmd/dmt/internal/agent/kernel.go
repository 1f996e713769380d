package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/shell"
)

const (
	bufferFlag = "statsd-buffer"

	// defaultBufferBytes is the receive buffer that the agent asks for; the kernel may
	// grant less. A larger one survives longer pauses, and takes more kernel memory then.
	defaultBufferBytes = 4 << 20

	// minBufferBytes holds the largest datagram. Linux doubles the size in a 32-bit
	// integer, which maxBufferBytes does not overflow.
	minBufferBytes = maxPacket
	maxBufferBytes = 512 << 20

	// dropCheckEvery is how often the kernel's counter is read, and so the least time between
	// two warnings. A shorter time fills the log of an overloaded machine.
	dropCheckEvery = 10 * time.Second
)

// dropMonitor reports the datagrams that the kernel dropped at a UDP socket before the
// agent could read them. It is not safe for concurrent use.
type dropMonitor struct {
	conn      datagramConn
	log       *slog.Logger
	requested int64 // bytes of receive buffer
	granted   int64

	counter uint32 // the kernel's, as last read; it wraps around
	dropped uint64
	err     error // why drops cannot be counted
}

// newDropMonitor sets the receive buffer of conn, and logs the granted size.
func newDropMonitor(conn datagramConn, bufferBytes int64, log *slog.Logger) (*dropMonitor, error) {
	m := &dropMonitor{conn: conn, log: log, requested: bufferBytes}
	setBuffer(conn, bufferBytes, log)
	err := control(conn, func(fd uintptr) (err error) {
		m.granted, err = receiveBuffer(fd)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("--statsd: read the size of the receive buffer: %w", err)
	}
	attrs := []any{"granted_bytes", m.granted, "requested_bytes", m.requested}
	level := slog.LevelInfo
	if m.granted < m.requested {
		attrs = append(attrs, "advice", m.advice())
		if m.requested > defaultBufferBytes { // most systems grant less than the default
			level = slog.LevelWarn
		}
	}
	log.Log(context.Background(), level, "UDP receive buffer", attrs...)
	m.check()
	return m, nil
}

// setBuffer asks for a receive buffer. After a failure the socket keeps the system's default.
func setBuffer(conn datagramConn, bytes int64, log *slog.Logger) {
	if err := conn.SetReadBuffer(int(bytes)); err != nil {
		log.Warn("receive buffer not set, using the default of the system", "requested_bytes", bytes, "error", err)
	}
}

// control calls f with the descriptor of conn.
func control(conn datagramConn, f func(fd uintptr) error) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	var inner error
	err = raw.Control(func(fd uintptr) { inner = f(fd) })
	return errors.Join(err, inner)
}

// watch checks for drops until ctx ends.
func (m *dropMonitor) watch(ctx context.Context) {
	tick := time.NewTicker(dropCheckEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			m.check()
		case <-ctx.Done():
			return
		}
	}
}

// check reads the kernel's counter, and warns if it has grown. The counter is read from the
// socket, because the one that comes with a datagram (SO_RXQ_OVFL) misses the last drops.
func (m *dropMonitor) check() {
	if m.err != nil {
		return
	}
	before := m.counter
	m.err = control(m.conn, func(fd uintptr) (err error) {
		m.counter, err = droppedDatagrams(fd)
		return err
	})
	if m.err != nil {
		m.log.Info("datagrams that the kernel drops cannot be counted on this system", "error", m.err)
	} else if n := m.counter - before; n > 0 {
		m.dropped += uint64(n)
		m.log.Warn("kernel dropped datagrams, their values are lost", "datagrams", n, "total", m.dropped,
			"buffer_bytes", m.granted, "advice", m.advice())
	}
}

// advice names the settings that give a larger buffer.
func (m *dropMonitor) advice() string {
	raiseLimit := func(bytes int64) string {
		if bufferSysctl == "" {
			return "raise the system's limit for socket buffers"
		}
		return "raise the system's limit: " + shell.Join("sysctl", "-w", bufferSysctl+"="+strconv.FormatInt(bytes, 10))
	}
	switch larger := min(4*m.requested, maxBufferBytes); {
	case m.granted < m.requested:
		return "restart the agent after you " + raiseLimit(m.requested)
	case larger > m.requested:
		return fmt.Sprintf("restart the agent with %s, and if it is granted less, %s",
			shell.Join("--"+bufferFlag, strconv.FormatInt(larger, 10)), raiseLimit(larger))
	}
	return "send fewer datagrams, with several lines in each, or use --statsd-socket"
}

// udpResult is the part of the summary about the UDP socket.
type udpResult struct {
	KernelDropped *uint64 `json:"kernel_dropped,string"` // datagrams; nil if they cannot be counted
	ReceiveBuffer uint64  `json:"receive_buffer,string"` // bytes
}

func (m *dropMonitor) result() *udpResult {
	r := &udpResult{ReceiveBuffer: uint64(m.granted)}
	if m.err == nil {
		r.KernelDropped = &m.dropped
	}
	return r
}

// addRows adds the result to a summary, with the given formats for counts and sizes.
func (r *udpResult) addRows(t *cli.Table, number, size func(uint64) string) {
	dropped := "cannot be counted on this system"
	if r.KernelDropped != nil {
		dropped = number(*r.KernelDropped)
	}
	t.Add("kernel_dropped", dropped)
	t.Add("receive_buffer", size(r.ReceiveBuffer))
}
