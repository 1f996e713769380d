package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/flagerr"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
)

const (
	bufferFlag = "statsd-buffer"

	// defaultBufferBytes is the receive buffer size that the agent requests; the kernel may grant
	// less. A larger buffer absorbs longer pauses, but uses more kernel memory when it fills.
	defaultBufferBytes = 4 << 20

	// These are the limits of --statsd-buffer. The minimum fits the largest datagram. The maximum
	// avoids an overflow in Linux, which doubles the size in a 32-bit integer.
	minBufferBytes = maxPacket
	maxBufferBytes = 512 << 20

	// dropCheckInterval is the interval between reads of the kernel's drop counter, and so between
	// warnings. A shorter interval would flood the log of an overloaded machine.
	dropCheckInterval = 10 * time.Second
)

// dropMonitor reports the datagrams that the kernel dropped at a UDP socket before the
// agent could read them. It is not safe for concurrent use.
type dropMonitor struct {
	conn                 datagramConn
	log                  *slog.Logger
	requestedBufferBytes int64
	grantedBufferBytes   int64

	kernelDropCounter uint32 // last value read from the kernel; wraps around
	droppedDatagrams  uint64
	reportedDatagrams uint64 // the part of droppedDatagrams that reportDrops has passed on
	err               error  // non-nil if the drop counter cannot be read
}

// newDropMonitor sets the receive buffer of conn, and logs the granted size.
func newDropMonitor(conn datagramConn, bufferBytes int64, log *slog.Logger) (*dropMonitor, error) {
	m := &dropMonitor{conn: conn, log: log, requestedBufferBytes: bufferBytes}
	setReceiveBuffer(conn, bufferBytes, log)
	err := withFD(conn, func(fd uintptr) (err error) {
		m.grantedBufferBytes, err = receiveBufferSize(fd)
		return err
	})
	if err != nil {
		return nil, flagerr.Errorf("statsd", "read the size of the receive buffer: %w", err)
	}
	attrs := []any{"granted_bytes", m.grantedBufferBytes, "requested_bytes", m.requestedBufferBytes}
	level := slog.LevelInfo
	if m.grantedBufferBytes < m.requestedBufferBytes {
		attrs = append(attrs, "advice", m.bufferAdvice())
		// Most systems grant less than the default size, so warn only if the user asked for more.
		if m.requestedBufferBytes > defaultBufferBytes {
			level = slog.LevelWarn
		}
	}
	log.Log(context.Background(), level, "UDP receive buffer", attrs...)
	m.checkDrops()
	return m, nil
}

// setReceiveBuffer requests a receive buffer size. On failure the socket keeps the system default.
func setReceiveBuffer(conn datagramConn, bytes int64, log *slog.Logger) {
	if err := conn.SetReadBuffer(int(bytes)); err != nil {
		log.Warn("failed to set the receive buffer size, using the system default", "requested_bytes", bytes, "error", err)
	}
}

// withFD calls f with the descriptor of conn.
func withFD(conn datagramConn, f func(fd uintptr) error) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	var inner error
	err = raw.Control(func(fd uintptr) { inner = f(fd) })
	return errors.Join(err, inner)
}

// checkDropsPeriodically checks for drops, and reports them to k, until ctx ends.
func (m *dropMonitor) checkDropsPeriodically(ctx context.Context, k *lineIngester) {
	for range throttle.Ticks(ctx, dropCheckInterval) {
		m.checkDrops()
		m.reportDrops(k)
	}
}

// reportDrops reports the drops that checkDrops has found since the last call.
func (m *dropMonitor) reportDrops(k *lineIngester) {
	if n := m.droppedDatagrams - m.reportedDatagrams; n > 0 {
		k.reportKernelDrops(n)
		m.reportedDatagrams += n
	}
}

// checkDrops reads the kernel's drop counter, and warns if it has grown. It queries the socket, because
// the counter attached to each datagram (SO_RXQ_OVFL) misses drops after the last one.
func (m *dropMonitor) checkDrops() {
	if m.err != nil {
		return
	}
	before := m.kernelDropCounter
	m.err = withFD(m.conn, func(fd uintptr) (err error) {
		m.kernelDropCounter, err = droppedDatagrams(fd)
		return err
	})
	if m.err != nil {
		m.log.Info("cannot count dropped datagrams on this system", "error", m.err)
	} else if n := m.kernelDropCounter - before; n > 0 {
		m.droppedDatagrams += uint64(n)
		m.log.Warn("kernel dropped datagrams, their values are lost", "datagrams", n, "total", m.droppedDatagrams,
			"buffer_bytes", m.grantedBufferBytes, "advice", m.bufferAdvice())
	}
}

// bufferAdvice returns a suggestion for avoiding further drops, usually by enlarging the receive buffer.
func (m *dropMonitor) bufferAdvice() string {
	raiseLimit := func(bytes int64) string {
		if bufferSysctl == "" {
			return "raise the system's limit for socket buffers"
		}
		return "raise the system's limit: " + shell.Join("sysctl", "-w", bufferSysctl+"="+strconv.FormatInt(bytes, 10))
	}
	switch larger := min(4*m.requestedBufferBytes, maxBufferBytes); {
	case m.grantedBufferBytes < m.requestedBufferBytes:
		return "restart the agent after you " + raiseLimit(m.requestedBufferBytes)
	case larger > m.requestedBufferBytes:
		return fmt.Sprintf("restart the agent with %s, and if it is granted less, %s",
			shell.Join("--"+bufferFlag, strconv.FormatInt(larger, 10)), raiseLimit(larger))
	}
	return "send fewer datagrams, with several lines in each, or use --statsd-socket"
}

// udpResult is the part of the summary about the UDP sockets.
type udpResult struct {
	KernelDropped *uint64 `json:"kernel_dropped,string"` // number of datagrams; nil if the system cannot count them
	ReceiveBuffer uint64  `json:"receive_buffer,string"` // of each socket, in bytes
}

// newUDPResult adds up the drops of the UDP sockets. It returns nil without such a socket.
func newUDPResult(sockets []*socket) *udpResult {
	udp := slices.DeleteFunc(slices.Clone(sockets), func(s *socket) bool { return s.drops == nil })
	if len(udp) == 0 {
		return nil
	}

	r := &udpResult{ReceiveBuffer: uint64(udp[0].drops.grantedBufferBytes)}
	var dropped uint64
	for _, s := range udp {
		if s.drops.err != nil {
			return r // the sum is unknown
		}
		dropped += s.drops.droppedDatagrams
	}
	r.KernelDropped = &dropped
	return r
}

// addRows appends the number of dropped datagrams and the receive buffer size to the table t.
func (r *udpResult) addRows(t *cli.Table, formatCount, formatSize func(uint64) string) {
	dropped := "cannot be counted on this system"
	if r.KernelDropped != nil {
		dropped = formatCount(*r.KernelDropped)
	}
	t.Add("kernel_dropped", dropped)
	t.Add("receive_buffer", formatSize(r.ReceiveBuffer))
}
