package client

import (
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxStrangers bounds the leaders' addresses that members told us of and that
	// New was not given.
	maxStrangers = 16

	// homeEvery is how long a client stays away from its home after that has failed.
	// Longer leaves a fleet in one place after members were restarted one by one;
	// shorter tries a member that is down more often.
	homeEvery = 5 * time.Minute
)

// member is one address with its stub.
type member struct {
	base string
	dmtv1connect.TrackerClient
}

// members knows where to send: to the leader where a member named it, else to
// the last address that answered, else to the next one. Any member passes a
// request on, so the leader is a short cut and not a need.
//
// Each client has the addresses in a random order, so that a fleet with one list
// of them spreads over all members, and the clients of a member that fails over
// all others. The first of that order is the client's home, to which it returns.
type members struct {
	scheme string
	dial   func(base string) *member
	first  *member // as New was given them
	list   []*member

	mu        sync.Mutex // guards what follows
	at        int        // the member in use
	leader    *member    // in place of it; nil if not known
	homeward  time.Time  // when the home is tried again, if it is not in use
	strangers map[string]*member
}

func newMembers(addrs []string, t *transport) (*members, error) {
	if len(addrs) == 0 {
		return nil, &window.InputError{Field: "address", Reason: window.ReasonEmpty, Message: "no address given"}
	}
	m := &members{dial: t.dial, strangers: make(map[string]*member)}
	for _, a := range addrs {
		base, err := baseURL(t.scheme, a)
		if err != nil {
			return nil, err
		}
		m.list = append(m.list, t.dial(base))
	}
	m.first = m.list[0]
	m.scheme, _, _ = strings.Cut(m.first.base, "://")
	rand.Shuffle(len(m.list), func(i, j int) { m.list[i], m.list[j] = m.list[j], m.list[i] })
	return m, nil
}

// baseURL checks an address: host:port, or a URL. The URL of a reverse proxy may have
// a path, and may omit the port of HTTPS.
func baseURL(scheme, addr string) (string, error) {
	bad := func(message string) (string, error) {
		return "", &window.InputError{Field: "address", Reason: "bad_address",
			Message: strconv.Quote(addr) + " " + message, Limit: "host:port"}
	}
	full, isURL := addr, strings.Contains(addr, "://")
	if !isURL {
		full = scheme + "://" + addr
	}
	u, err := url.Parse(full)
	if err != nil {
		return bad("is not an address")
	}
	if u.Scheme != "http" && u.Scheme != "https" {
		return bad("has a scheme that is neither http nor https")
	}
	path := strings.TrimRight(u.EscapedPath(), "/")
	if u.User != nil || u.RawQuery != "" || u.Fragment != "" || path != "" && !isURL {
		return bad("has more than a host and a port")
	}
	host, port := u.Hostname(), u.Port()
	if host == "" {
		return bad("has no host")
	}
	if port == "" && isURL && u.Scheme == "https" {
		port = "443"
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return bad("has no port")
	}
	return u.Scheme + "://" + net.JoinHostPort(host, port) + path, nil
}

// pick returns whom to ask next.
func (m *members) pick() *member {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.leader != nil {
		return m.leader
	}
	return m.list[m.at]
}

// goHome returns the client's home if that is due to be tried again, else the member
// in use. It is for requests that nobody waits for.
func (m *members) goHome(inUse *member) (who *member, home bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	if m.at == 0 && m.leader == nil || now.Before(m.homeward) {
		return inUse, false
	}
	m.homeward = now.Add(homeEvery)
	return m.list[0], true
}

// failed says that a member did not answer, or could not.
func (m *members) failed(who *member) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if who != m.leader && (m.leader != nil || who != m.list[m.at]) {
		return // another request has moved on already
	}
	m.leave()
	// Not back to the member that named this leader: it would again.
	m.leader = nil
	m.at = (m.at + 1) % len(m.list)
}

// leave says that another member than the one in use comes next. The lock is held.
func (m *members) leave() {
	if m.at == 0 && m.leader == nil {
		m.homeward = time.Now().Add(homeEvery)
	}
}

// use makes a member of the list the next one to be asked.
func (m *members) use(who *member) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if i := slices.Index(m.list, who); i >= 0 && who != m.leader {
		m.at, m.leader = i, nil
	}
}

// follow takes a leader's address from a member. It returns false where that
// leads nowhere: the address cannot be one, or is that of the member itself.
func (m *members) follow(from *member, address string) bool {
	base, err := baseURL(m.scheme, address)
	if err != nil || base == from.base {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.leave()
	for _, e := range m.list {
		if e.base == base {
			m.leader = e
			return true
		}
	}
	e := m.strangers[base]
	if e == nil {
		if len(m.strangers) >= maxStrangers {
			clear(m.strangers)
		}
		e = m.dial(base)
		m.strangers[base] = e
	}
	m.leader = e
	return true
}

// transport carries requests, with the client's token, and counts the bytes of those that
// hold sketches.
type transport struct {
	scheme   string // of addresses that name none
	token    *credential
	inner    HTTPClient
	own      *http.Transport // nil when the inner client was given
	sent     atomic.Uint64
	requests atomic.Uint64
}

// newTransport makes an HTTP client unless one is given. It speaks HTTP/1.1:
// a connection whose other end has gone silent dies with the first request
// that times out on it, and the next try gets a new one. An HTTP/2 connection
// would be kept, and every try be sent into the void.
func newTransport(o *Options, token *credential) *transport {
	scheme := "http"
	if o.TLS != nil {
		scheme = "https"
	}
	if o.HTTPClient != nil {
		return &transport{inner: o.HTTPClient, scheme: scheme, token: token}
	}
	own := &http.Transport{
		Proxy:                 http.ProxyFromEnvironment,
		DialContext:           (&net.Dialer{Timeout: 3 * time.Second, KeepAlive: 15 * time.Second}).DialContext,
		MaxIdleConnsPerHost:   o.MaxInFlight + 2,
		IdleConnTimeout:       90 * time.Second,
		TLSClientConfig:       o.TLS.Clone(),
		TLSHandshakeTimeout:   5 * time.Second,
		ExpectContinueTimeout: time.Second,
	}
	return &transport{scheme: scheme, token: token, own: own, inner: &http.Client{
		Transport: own,
		// A member never redirects; what does is something else.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

func (t *transport) Do(r *http.Request) (*http.Response, error) {
	if strings.HasSuffix(r.URL.Path, dmtv1connect.TrackerIngestProcedure) {
		t.requests.Add(1)
		if r.ContentLength > 0 {
			t.sent.Add(uint64(r.ContentLength))
		}
	}
	if began, ok := r.Context().Value(firstTry{}).(time.Time); ok {
		api.SetRepeated(r.Header, time.Since(began))
	}
	if secret := t.token.now(); secret != "" {
		r.Header.Set("Authorization", "Bearer "+secret)
	}
	return t.inner.Do(r)
}

func (t *transport) dial(base string) *member {
	return &member{base: base, TrackerClient: dmtv1connect.NewTrackerClient(t, base,
		connect.WithSendGzip(),
		connect.WithCompressMinBytes(compressFrom),
		connect.WithReadMaxBytes(api.MaxResponseBytes))}
}

func (t *transport) close() {
	if t.own != nil {
		t.own.CloseIdleConnections()
	}
}
