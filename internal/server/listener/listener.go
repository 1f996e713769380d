// Package listener opens the port of a member. It rejects unsafe bind addresses, limits
// connections, and accepts TLS and plain text on the same port.
package listener

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/attempt"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/certs"
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/window"
)

// IdleTimeout is the value for http.Server.IdleTimeout. The Listener extends it for dmt's own clients.
const IdleTimeout = 2 * time.Minute

// Config describes the port of a member.
type Config struct {
	Address     string       // host:port to bind
	Listener    net.Listener // if set, this open listener is used and Address is ignored
	Advertise   string       // host:port that clients and members dial; empty means Address, with the bound port
	IsGateway   bool         // no member dials the port, so it needs neither an address to advertise nor a member certificate
	AllowRemote bool         // permits addresses other than loopback

	Certificates  *certs.Identity // enables TLS
	MemberSecret  *certs.Identity // enables TLS for members
	DefaultSecret *certs.Identity // likewise
	// FirstByteTimeout limits the wait for the first byte of a new connection, and separately the
	// duration of its TLS handshake. It applies only if TLS is enabled.
	FirstByteTimeout time.Duration

	// OnHandshakeError, if set, is called when either side rejects a TLS handshake.
	OnHandshakeError func(client net.Addr, err error)

	// MaxConnections and MaxConnectionsPerAddress limit the client connections in total and per
	// host. For both, 0 selects the default and a negative number disables the limit.
	MaxConnections, MaxConnectionsPerAddress int

	// MemoryBytes is the memory for client connections. It can raise the default of MaxConnections.
	MemoryBytes int64
}

// Listener is a net.Listener with connection limits and optional TLS. For the limits to work, the
// http.Server must use the methods ConnState and ConnContext as its hooks, and its handler must
// pass through the method Wrap.
type Listener struct {
	net.Listener
	advertiseAddr string
	connLimiter   *connLimiter
}

// Listen opens the port.
func Listen(ctx context.Context, cfg Config) (*Listener, error) {
	bound, advertise, err := bindSocket(ctx, cfg)
	if err != nil {
		return nil, err
	}
	maxConns := cmp.Or(cfg.MaxConnections, defaultMaxConns(cfg.MemoryBytes, maxOpenFiles()))
	l := &Listener{advertiseAddr: advertise, connLimiter: newConnLimiter(maxConns, cfg.MaxConnectionsPerAddress)}
	l.Listener = limitedListener{bound, l.connLimiter}
	if cmp.Or(cfg.Certificates, cfg.MemberSecret, cfg.DefaultSecret) != nil {
		config := certs.ServerConfig(cfg.Certificates, cfg.MemberSecret, cfg.DefaultSecret)
		l.Listener = newTLSDetectingListener(l.Listener, config, cfg.FirstByteTimeout, cfg.OnHandshakeError)
	}
	return l, nil
}

// Advertised returns the address that clients and members dial.
func (l *Listener) Advertised() string { return l.advertiseAddr }

// ConnState is the hook for http.Server.ConnState.
func (l *Listener) ConnState(c net.Conn, state http.ConnState) { l.connLimiter.setState(c, state) }

// ConnContext is the hook for http.Server.ConnContext.
func (l *Listener) ConnContext(ctx context.Context, nc net.Conn) context.Context {
	c, _ := unwrapConn(nc)
	return context.WithValue(ctx, connContextKey{}, c)
}

// SocketOf returns the connection of a request beneath any TLS, or nil if no Listener has accepted it.
func SocketOf(ctx context.Context) net.Conn {
	if c, _ := ctx.Value(connContextKey{}).(*trackedConn); c != nil {
		return c.Conn
	}
	return nil
}

// Wrap exempts the connections of members from the limits, and rejects client requests on
// connections that exceed the limits. It also sets their idle time and keep-alives. It must run after authorisation.
func (l *Listener) Wrap(next http.Handler) http.Handler {
	return l.connLimiter.wrapHandler(adaptIdleTime(next))
}

// adaptIdleTime prepares a connection for the time after its request. A client of dmt keeps it for longer, and gets few
// keep-alives after a batch. Members and other senders keep the defaults, by which they notice a dead peer and stay
// known to a NAT.
func adaptIdleTime(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, hasStallLimit := progress.StallLimit(r.Context())
		isOwnClient := hasStallLimit && route.FromContext(r.Context()).Permission != route.Member && !api.IsForwarded(r.Header)
		isBatch := isOwnClient && r.URL.Path == dmtv1connect.TrackerIngestProcedure

		if c, _ := r.Context().Value(connContextKey{}).(*trackedConn); c != nil {
			c.mayLinger.Store(isOwnClient)
			if c.isQuiet.Swap(isBatch) != isBatch {
				attempt.SetKeepAlive(c.Conn, isBatch)
			}
		}
		next.ServeHTTP(w, r)
	})
}

// Stats counts connections.
type Stats struct {
	Clients, Members  int    // connections that are open now
	Evicted, Rejected uint64 // connections evicted and rejected since startup
}

// Stats returns the current counts.
func (l *Listener) Stats() Stats { return l.connLimiter.stats() }

// bindSocket opens the socket and returns the address to advertise. Without TLS, anyone who reaches
// the port has full access, so addresses other than loopback require AllowRemote.
func bindSocket(ctx context.Context, cfg Config) (net.Listener, string, error) {
	l := cfg.Listener
	if l == nil {
		if !cfg.AllowRemote {
			if err := checkLoopback(ctx, cfg.Address); err != nil {
				return nil, "", err
			}
		}
		var err error
		var config net.ListenConfig
		if l, err = config.Listen(ctx, "tcp", cfg.Address); err != nil {
			return nil, "", fmt.Errorf("listen on %q: %w", cfg.Address, err)
		}
	}
	advertise, err := advertisedAddress(l.Addr(), cfg)
	if err == nil && cfg.Certificates != nil && !cfg.IsGateway {
		if err = cfg.Certificates.CheckMember(advertise); err != nil {
			err = &window.InputError{Field: "cert", Reason: window.ReasonRange, Message: err.Error()}
		}
	}
	if err != nil {
		// Close the listener only if this function opened it.
		if cfg.Listener == nil {
			_ = l.Close() // the address error is the one to report
		}
		return nil, "", err
	}
	return l, advertise, nil
}

// advertisedAddress returns the address that clients and members should dial. It fails if the
// socket's address is not loopback and cfg.AllowRemote is false.
func advertisedAddress(bound net.Addr, cfg Config) (string, error) {
	tcp, ok := bound.(*net.TCPAddr)
	if ok && !tcp.IP.IsLoopback() && !cfg.AllowRemote {
		return "", errNotLoopback(bound.String())
	}
	if cfg.IsGateway {
		return bound.String(), nil
	}
	if cfg.Advertise == "" {
		if ok && tcp.IP.IsUnspecified() {
			return "", fmt.Errorf("server: listening on every address (%s): set the address that clients and members dial (advertise)", bound)
		}
		// Advertise the host name, because its IP address may change. The exception is a
		// certificate that covers the IP address but not the name.
		if host, _, err := net.SplitHostPort(cfg.Address); ok && cfg.Listener == nil && err == nil && net.ParseIP(host) == nil {
			named := net.JoinHostPort(host, fmt.Sprint(tcp.Port))
			if c := cfg.Certificates; c == nil || c.CheckMember(named) == nil || c.CheckMember(bound.String()) != nil {
				return named, nil
			}
		}
		return bound.String(), nil
	}
	host, port, err := net.SplitHostPort(cfg.Advertise)
	if err != nil {
		return "", fmt.Errorf("server: advertise address %q: %w", cfg.Advertise, err)
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		return "", fmt.Errorf("server: advertise %q: the address has no host that others can dial", cfg.Advertise)
	}
	if port == "0" || port == "" {
		if !ok {
			return "", fmt.Errorf("server: advertise %q: the address has no port", cfg.Advertise)
		}
		port = fmt.Sprint(tcp.Port)
	}
	return net.JoinHostPort(host, port), nil
}

// checkLoopback rejects an address that other machines may be able to reach. A host name counts as
// loopback only if all its IP addresses are loopback addresses.
func checkLoopback(ctx context.Context, address string) error {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return fmt.Errorf("server: listen address %q: %w", address, err)
	}
	if host == "" {
		return errNotLoopback(address)
	}
	if ip := net.ParseIP(host); ip != nil {
		if !ip.IsLoopback() {
			return errNotLoopback(address)
		}
		return nil
	}
	addresses, err := net.DefaultResolver.LookupIPAddr(ctx, host)
	if err != nil {
		return fmt.Errorf("server: listen address %q: %w", address, err)
	}
	for _, a := range addresses {
		if !a.IP.IsLoopback() {
			return errNotLoopback(address)
		}
	}
	return nil
}

func errNotLoopback(address string) error {
	return fmt.Errorf("server: refusing to listen on %s: anyone on another machine could read, write and remove members; use certificates (see \"dmt cert --help\"), listen on 127.0.0.1, or accept the risk with --insecure", address)
}
