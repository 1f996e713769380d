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
	// maxDiscoveredLeaders bounds the cache of leader addresses that members have reported and that
	// were not passed to New.
	maxDiscoveredLeaders = 16

	// preferredRetryInterval is how long a client avoids its preferred member (the first address
	// after shuffling) once it has switched to another member. A larger value leaves clients
	// concentrated on one member after a rolling restart; a smaller one probes a dead member more
	// often.
	preferredRetryInterval = 5 * time.Minute
)

// member is the base URL of a member and the RPC client for it.
type member struct {
	baseURL string
	dmtv1connect.TrackerClient
}

// memberList chooses the member for each request: the leader if a member has named it, otherwise
// the current address until it fails, and then the next address. Any member forwards requests, so
// using the leader is only an optimisation.
//
// Each client shuffles its addresses. Clients with the same list therefore spread over all members,
// also when one member fails. The first address after shuffling is the client's preferred member,
// to which it periodically returns.
type memberList struct {
	scheme          string
	newMember       func(base string) *member
	firstConfigured *member // member at the first address passed to New, before shuffling
	members         []*member

	mu                        sync.Mutex // guards the fields below
	currentIndex              int        // index in members of the member in use
	leader                    *member    // leader that a member has named, used instead of members[currentIndex]; may be nil
	returnToPreferredMemberAt time.Time  // earliest time to return to members[0], this client's preferred member
	discoveredByAddress       map[string]*member
}

func newMemberList(addrs []string, t *httpTransport) (*memberList, error) {
	if len(addrs) == 0 {
		return nil, &window.InputError{Field: "address", Reason: window.ReasonEmpty, Message: "no address given"}
	}
	m := &memberList{newMember: t.newMember, discoveredByAddress: make(map[string]*member)}
	for _, a := range addrs {
		base, err := baseURL(t.scheme, a)
		if err != nil {
			return nil, err
		}
		m.members = append(m.members, t.newMember(base))
	}
	m.firstConfigured = m.members[0]
	m.scheme, _, _ = strings.Cut(m.firstConfigured.baseURL, "://")
	rand.Shuffle(len(m.members), func(i, j int) { m.members[i], m.members[j] = m.members[j], m.members[i] })
	return m, nil
}

// baseURL validates an address, host:port or a URL, and returns it as a base URL. The URL of a
// reverse proxy may have a path, and may omit the HTTPS port.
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
		return bad("must consist of only a host and a port")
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

// pickForNextAttempt returns the member for the next attempt.
func (m *memberList) pickForNextAttempt() *member {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.leader != nil {
		return m.leader
	}
	return m.members[m.currentIndex]
}

// pickPreferredMemberIfDue returns this client's preferred member, members[0], and true if it is
// time to return to that member. Otherwise it returns inUse and false. Only background requests
// call it, since the preferred member may still be down.
func (m *memberList) pickPreferredMemberIfDue(inUse *member) (target *member, preferred bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	if m.currentIndex == 0 && m.leader == nil || now.Before(m.returnToPreferredMemberAt) {
		return inUse, false
	}
	m.returnToPreferredMemberAt = now.Add(preferredRetryInterval)
	return m.members[0], true
}

// markFailed switches to the next member after a request to target has failed, unless target is no
// longer in use.
func (m *memberList) markFailed(target *member) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if target != m.leader && (m.leader != nil || target != m.members[m.currentIndex]) {
		return // a concurrent request has already switched to another member
	}
	m.scheduleReturnToPreferredMember()
	// Move on to the next member. Do so even if the failed target was a leader that the current
	// member redirected to, because that member would redirect to it again.
	m.leader = nil
	m.currentIndex = (m.currentIndex + 1) % len(m.members)
}

// scheduleReturnToPreferredMember must be called before the client switches members. If the client
// is leaving its preferred member, members[0], it sets the time at which to try that member again.
// The caller holds m.mu.
func (m *memberList) scheduleReturnToPreferredMember() {
	if m.currentIndex == 0 && m.leader == nil {
		m.returnToPreferredMemberAt = time.Now().Add(preferredRetryInterval)
	}
}

// switchTo directs further requests to target, if it is one of the configured members.
func (m *memberList) switchTo(target *member) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if i := slices.Index(m.members, target); i >= 0 && target != m.leader {
		m.currentIndex, m.leader = i, nil
	}
}

// followLeader directs further requests to address, which the member from has reported as the
// leader's. It returns false if the address is invalid, or if the member has named itself.
func (m *memberList) followLeader(from *member, address string) bool {
	base, err := baseURL(m.scheme, address)
	if err != nil || base == from.baseURL {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.scheduleReturnToPreferredMember()
	for _, e := range m.members {
		if e.baseURL == base {
			m.leader = e
			return true
		}
	}
	e := m.discoveredByAddress[base]
	if e == nil {
		if len(m.discoveredByAddress) >= maxDiscoveredLeaders {
			clear(m.discoveredByAddress)
		}
		e = m.newMember(base)
		m.discoveredByAddress[base] = e
	}
	m.leader = e
	return true
}

// httpTransport sends HTTP requests with the client's token, and counts ingest requests and their
// bytes.
type httpTransport struct {
	scheme     string // default scheme for addresses without one
	token      *tokenCredential
	httpClient HTTPClient
	// transport that this client created and must close; nil if Options.HTTPClient is set
	ownedTransport     *http.Transport
	bytesSent          atomic.Uint64
	ingestRequestCount atomic.Uint64
}

// newHTTPTransport returns a transport that uses Options.HTTPClient, or else a new HTTP/1.1 client.
// With HTTP/1.1, a timeout closes an unresponsive connection and the retry opens a new one. An
// HTTP/2 connection would stay open, and every retry would time out on it too.
func newHTTPTransport(o *Options, token *tokenCredential) *httpTransport {
	scheme := "http"
	if o.TLS != nil {
		scheme = "https"
	}
	if o.HTTPClient != nil {
		return &httpTransport{httpClient: o.HTTPClient, scheme: scheme, token: token}
	}
	timestamped := &http.Transport{
		Proxy:                 http.ProxyFromEnvironment,
		DialContext:           (&net.Dialer{Timeout: 3 * time.Second, KeepAlive: 15 * time.Second}).DialContext,
		MaxIdleConnsPerHost:   o.MaxInFlight + 2,
		IdleConnTimeout:       90 * time.Second,
		TLSClientConfig:       o.TLS.Clone(),
		TLSHandshakeTimeout:   5 * time.Second,
		ExpectContinueTimeout: time.Second,
	}
	return &httpTransport{scheme: scheme, token: token, ownedTransport: timestamped, httpClient: &http.Client{
		Transport: timestamped,
		// Members never redirect, so a redirect must come from some other server.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

func (t *httpTransport) Do(r *http.Request) (*http.Response, error) {
	if strings.HasSuffix(r.URL.Path, dmtv1connect.TrackerIngestProcedure) {
		t.ingestRequestCount.Add(1)
		if r.ContentLength > 0 {
			t.bytesSent.Add(uint64(r.ContentLength))
		}
	}
	if began, ok := r.Context().Value(firstAttemptTimeContextKey{}).(time.Time); ok {
		api.SetRepeated(r.Header, time.Since(began))
	}
	if secret := t.token.currentSecret(); secret != "" {
		r.Header.Set("Authorization", "Bearer "+secret)
	}
	return t.httpClient.Do(r)
}

func (t *httpTransport) newMember(base string) *member {
	return &member{baseURL: base, TrackerClient: dmtv1connect.NewTrackerClient(t, base,
		connect.WithSendGzip(),
		connect.WithCompressMinBytes(compressMinBytes),
		connect.WithReadMaxBytes(api.MaxResponseBytes))}
}

func (t *httpTransport) close() {
	if t.ownedTransport != nil {
		t.ownedTransport.CloseIdleConnections()
	}
}
