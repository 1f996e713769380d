package client

import (
	"context"
	"net/http"
	"path"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/attempt"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
)

// releaseLifetime is how long the client relies on a member's supported release. A larger value notices later that
// an older release has taken over the address. A smaller one costs more status requests.
const releaseLifetime = time.Minute

// memberRelease is the client's knowledge of a member's release.
type memberRelease struct {
	mu          sync.Mutex // guards the fields below
	omitsHeader bool       // the latest response had no release.Header
	confirmedAt time.Time  // when the member last showed a supported release; zero if unknown
}

// observe records whether a response has stated a supported release.
func (r *memberRelease) observe(hasHeader bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case hasHeader:
		r.confirmedAt = time.Now()
	case !r.omitsHeader:
		r.confirmedAt = time.Time{} // another process may have taken over the address
	}
	r.omitsHeader = !hasHeader
}

func (r *memberRelease) confirm() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.confirmedAt = time.Now()
}

// needsCheck reports whether the member must be asked for its version. A read need not wait for that, unless its
// response will lack the header.
func (r *memberRelease) needsCheck(isCommand bool) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return (isCommand || r.omitsHeader) && time.Since(r.confirmedAt) >= releaseLifetime
}

// Do implements HTTPClient. It refuses a member that is older than release.OldestPeer, which would ignore fields of
// the request. A command is refused before it is sent, and a read before its response is used.
func (m *member) Do(r *http.Request) (*http.Response, error) {
	// An operator needs the status and a backup before an upgrade. Every release understands a recorder's batches,
	// and a refusal would drop them.
	method := path.Base(r.URL.Path)
	info, _ := r.Context().Value(attemptKey{}).(attemptInfo)
	isChecked := method != "Status" && method != "Backup" && !info.isBackground

	if isChecked && m.release.needsCheck(info.isCommand) {
		if err := m.checkRelease(r.Context(), info); err != nil {
			_ = r.Body.Close() // nothing was read
			return nil, err
		}
	}

	// No release states itself in the response to a batch.
	res, err := m.send(r)
	if err != nil || method == "Ingest" || isDenialOrOutage(res.StatusCode) {
		return res, err
	}

	// Check errors too: an ignored field can cause one, such as an unknown metric.
	m.release.observe(release.CheckPeer(m.baseURL, res.Header.Get(release.Header)) == nil)
	if isChecked && !info.isCommand && m.release.needsCheck(false) {
		if err := m.checkRelease(r.Context(), info); err != nil {
			_ = res.Body.Close() // the response is of no use
			return nil, err
		}
	}
	return res, nil
}

// checkRelease asks m for its version. info describes the attempt that waits for the result.
func (m *member) checkRelease(ctx context.Context, info attemptInfo) error {
	ctx = context.WithValue(ctx, attemptKey{}, attemptInfo{Options: attempt.Options{
		Limit: info.Limit, Delays: info.Delays, QueueMovedAt: info.QueueMovedAt,
	}})
	status, err := m.Status(ctx, &dmtv1.StatusRequest{Clusters: new(api.ContactNone)})
	if err != nil || !m.release.needsCheck(true) { // the response may have had the header
		return err
	}

	// Unlike a member that sends the header, this one forwards commands to a leader of any release.
	err = release.CheckPeer(m.baseURL, status.GetVersion())
	for _, peer := range status.GetMembers() {
		if err == nil && peer.GetLeader() && peer.GetVersion() != "" {
			err = release.CheckPeer("the leader "+peer.GetId(), peer.GetVersion())
		}
	}
	if err != nil {
		return api.Error(connect.CodeFailedPrecondition, api.ErrorDetail{Reason: api.ReasonMemberTooOld}, "%v", err)
	}

	m.release.confirm()
	return nil
}

// isDenialOrOutage reports whether an HTTP status holds no result. A proxy or a current member may send such a
// response without release.Header.
func isDenialOrOutage(status int) bool {
	switch status {
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusTooManyRequests,
		http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return true
	}
	return false
}
