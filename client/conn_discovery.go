package client

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
)

const (
	// probeInterval is the pause between two rounds of probes while no configured address responds. A larger
	// value delays the return to a configured address. A smaller one dials dead members more often.
	probeInterval = time.Second

	// maxLearnedMembers bounds the probes of one round. It exceeds the size of any sensible Raft cluster.
	maxLearnedMembers = 16
)

// discovery learns the other members from the responses of configured addresses, which are those passed to New.
//
// While no configured address responds, it probes all addresses in the background. A learned member that responds
// becomes a fallback, and only fallbacks receive the client's requests. So an unreachable one delays no request.
// The exception is a leader that a configured member names in an error; see findLeader.
type discovery struct {
	configured   *memberList
	transport    *httpTransport
	log          *slog.Logger
	probeTimeout time.Duration
	onFailover   func() // called when the first fallback is found
	probes       sync.WaitGroup

	mu         sync.Mutex // guards the fields below
	list       api.MemberList
	listDigest string
	listSource *member              // configured member that sent list; nil if the client may not use the list
	silent     map[*member]struct{} // configured members whose last request got no response
	stopProbes context.CancelFunc   // nil unless the probes run
	fallbacks  []*member            // the first is in use; empty while a configured address responds
	closed     bool

	// turn ends whenever requests move from the configured members to the fallbacks, or back.
	turn    context.Context
	endTurn context.CancelFunc
}

// newDiscovery returns a discovery that observes all requests to the configured members, unless o turns it off.
func newDiscovery(configured *memberList, t *httpTransport, o *Options, onFailover func()) *discovery {
	d := &discovery{
		configured:   configured,
		transport:    t,
		log:          o.Logger,
		probeTimeout: o.Timeout,
		onFailover:   onFailover,
		listDigest:   api.MemberList{}.Digest(),
		silent:       make(map[*member]struct{}),
	}
	d.turn, d.endTurn = context.WithCancel(context.Background())

	if !o.NoDiscovery {
		for _, m := range configured.members {
			m.send = func(r *http.Request) (*http.Response, error) { return d.sendToConfigured(m, r) }
		}
	}
	return d
}

// close stops the probes and waits for them.
func (d *discovery) close() {
	d.mu.Lock()
	d.closed = true
	if d.stopProbes != nil {
		d.stopProbes()
	}
	d.mu.Unlock()

	d.probes.Wait()
}

// pickFallback returns the fallback in use, or nil if requests go to the configured members. The context ends
// when that changes.
func (d *discovery) pickFallback() (*member, context.Context) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.fallbacks) == 0 {
		return nil, d.turn
	}
	return d.fallbacks[0], d.turn
}

// markFailed switches to the next fallback, if m is the one in use.
func (d *discovery) markFailed(m *member) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.fallbacks) > 0 && d.fallbacks[0] == m {
		d.fallbacks = append(d.fallbacks[1:], m)
	}
}

// sendToConfigured sends a request to the configured member m, and asks for changes of the member list.
func (d *discovery) sendToConfigured(m *member, r *http.Request) (*http.Response, error) {
	d.mu.Lock()
	r.Header.Set(api.MembersHeader, d.listDigest)
	d.mu.Unlock()

	res, err := d.transport.Do(r)
	if err != nil {
		d.recordSilence(m)
		return nil, err
	}

	d.learnMembers(m, res)
	if hadFallbacks := d.recordResponse(m); hadFallbacks {
		d.configured.switchTo(m)
		d.log.Info("a configured address responds again", "address", m.baseURL)
	}
	return res, nil
}

// learnMembers updates the member list from a response of the configured member m.
func (d *discovery) learnMembers(m *member, res *http.Response) {
	text := res.Header.Get(api.MembersHeader)
	if text == api.MembersUnchanged {
		return
	}

	// A response without the header empties the list. It comes from a gateway or through a proxy,
	// whose cluster may not be that of the list.
	list := api.ParseMemberList(text)
	digest := list.Digest()

	d.mu.Lock()
	defer d.mu.Unlock()
	d.list = list
	d.listDigest = digest
	d.listSource = nil
	if !m.hasPath() && d.transport.protectsCredentials(m, res) {
		d.listSource = m
	}
}

// recordResponse stops the probes and the use of fallbacks, because the configured member m has responded.
func (d *discovery) recordResponse(m *member) (hadFallbacks bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.silent, m)
	if d.stopProbes != nil {
		d.stopProbes()
		d.stopProbes = nil
	}

	hadFallbacks = len(d.fallbacks) > 0
	d.setFallbacks(nil)
	return hadFallbacks
}

// recordSilence notes that a request to the configured member m got no response. It starts the probes once that
// is true of all configured members.
func (d *discovery) recordSilence(m *member) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.silent[m] = struct{}{}
	if len(d.silent) < len(d.configured.members) || d.listSource == nil || d.stopProbes != nil || d.closed {
		return
	}

	var learned []*member
	for _, address := range d.list.Addresses {
		base, ok := d.listSource.resolve(address)
		if ok && d.configured.find(base) == nil && len(learned) < maxLearnedMembers {
			learned = append(learned, d.newLearnedMember(base, d.list.Pin))
		}
	}
	if len(learned) == 0 {
		return
	}

	ctx, cancel := context.WithCancel(context.Background())
	d.stopProbes = cancel
	d.probes.Go(func() { d.runProbes(ctx, learned) })
}

// findLeader returns the learned member at an address that reporter has named as its leader. It returns nil
// if reporter is not configured, or the address is not on a list that the client may use.
func (d *discovery) findLeader(reporter *member, address string) *member {
	d.mu.Lock()
	defer d.mu.Unlock()
	if reporter.isLearned || d.listSource == nil || !slices.Contains(d.list.Addresses, address) {
		return nil
	}

	base, ok := d.listSource.resolve(address)
	if !ok || base == reporter.baseURL {
		return nil
	}
	return d.newLearnedMember(base, d.list.Pin)
}

// newLearnedMember returns a member whose requests only a server with the pin runs.
func (d *discovery) newLearnedMember(base, pin string) *member {
	m := d.transport.newMember(base + api.PinnedPrefix(pin))
	m.isLearned = true
	m.send = func(r *http.Request) (*http.Response, error) {
		res, err := d.transport.Do(r)
		if isConnectError(err) {
			d.removeFallback(m)
		}
		if err != nil || res.Header.Get(api.PinHeader) == pin {
			return res, err
		}

		// Hide the response, because a rejection by a stranger would make the client drop its values.
		_ = res.Body.Close() // the response is of no use
		d.removeFallback(m)
		return nil, fmt.Errorf("%s is no longer a member of this cluster", r.URL.Host)
	}
	return m
}

// runProbes looks for fallbacks, and for a configured member that responds. Such a response ends ctx.
func (d *discovery) runProbes(ctx context.Context, learned []*member) {
	for {
		// Ask the configured members first. Their requests may only have been slow, or cancelled.
		var round sync.WaitGroup
		for _, m := range d.configured.members {
			round.Go(func() { d.probe(ctx, m) })
		}
		round.Wait()
		if ctx.Err() != nil {
			return
		}

		for _, m := range learned {
			round.Go(func() {
				if !d.isFallback(m) && d.probe(ctx, m) && d.addFallback(ctx, m) {
					d.log.Warn("no configured address responds, using the other members of the cluster")
					d.onFailover()
				}
			})
		}
		round.Wait()

		if !throttle.Sleep(ctx, probeInterval) {
			return
		}
	}
}

// probe reports whether m responds to a status request. An error, such as a denial, is a response too.
func (d *discovery) probe(ctx context.Context, m *member) bool {
	ctx, cancel := context.WithTimeout(ctx, d.probeTimeout)
	defer cancel()
	_, err := m.Status(ctx, &dmtv1.StatusRequest{Clusters: new(api.ContactNone)})
	return err == nil || connect.IsWireError(err)
}

func (d *discovery) isFallback(m *member) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Contains(d.fallbacks, m)
}

// addFallback makes m a fallback, unless ctx, the context of the probes, has ended.
func (d *discovery) addFallback(ctx context.Context, m *member) (isFirst bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if ctx.Err() != nil {
		return false
	}
	d.setFallbacks(append(d.fallbacks, m))
	return len(d.fallbacks) == 1
}

// removeFallback stops the use of m until it responds to a probe again.
func (d *discovery) removeFallback(m *member) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.setFallbacks(slices.DeleteFunc(d.fallbacks, func(other *member) bool { return other == m }))
}

// setFallbacks replaces the fallbacks, and starts a new turn if necessary. The caller holds d.mu.
func (d *discovery) setFallbacks(fallbacks []*member) {
	if (len(fallbacks) == 0) != (len(d.fallbacks) == 0) {
		d.endTurn()
		d.turn, d.endTurn = context.WithCancel(context.Background())
	}
	d.fallbacks = fallbacks
}

// protectsCredentials reports whether the client may contact addresses that m names in the response res. They
// get the scheme of m and the same HTTP client, so their certificates are verified if that of m was.
func (t *httpTransport) protectsCredentials(m *member, res *http.Response) bool {
	if strings.HasPrefix(m.baseURL, "https://") {
		return res.TLS != nil && len(res.TLS.VerifiedChains) > 0
	}
	return !t.maySendCredentials
}

// mayAddCredentials reports whether c could add a secret to a request. Only the standard client with the
// standard transport and without cookies is known not to.
func mayAddCredentials(c HTTPClient) bool {
	standard, ok := c.(*http.Client)
	if !ok || standard.Jar != nil {
		return true
	}

	transport := standard.Transport
	if transport == nil {
		transport = http.DefaultTransport // a program may have replaced it
	}
	_, ok = transport.(*http.Transport)
	return !ok
}
