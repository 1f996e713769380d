package client

import (
	"context"
	"mime"
	"net/http"
	"path"
	"sync/atomic"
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
	confirmedAt atomic.Pointer[time.Time] // of the latest result; nil unless it stated a supported release
}

func (r *memberRelease) isConfirmed() bool {
	at := r.confirmedAt.Load()
	return at != nil && time.Since(*at) < releaseLifetime
}

// Do implements HTTPClient. It refuses a member that is older than release.OldestPeer, which would ignore fields of
// the request. A command is refused before it is sent, and a read before its result is used.
func (m *member) Do(r *http.Request) (*http.Response, error) {
	// Every release understands a recorder's batches, and a refusal would drop them.
	info, _ := r.Context().Value(attemptKey{}).(attemptInfo)
	if info.isCommand && !info.isBackground && !m.release.isConfirmed() {
		if err := m.checkRelease(r.Context(), info); err != nil {
			_ = r.Body.Close() // nothing was read
			return nil, err
		}
	}

	// No release states itself in the response to a batch.
	method := path.Base(r.URL.Path)
	res, err := m.send(r)
	if err != nil || method == "Ingest" || !holdsResult(res) {
		return res, err
	}

	err = release.CheckPeer(m.baseURL, res.Header.Get(release.Header))
	if err == nil {
		m.release.confirmedAt.Store(new(time.Now()))
		return res, nil
	}
	m.release.confirmedAt.Store(nil)

	switch {
	case info.isReleaseCheck:
		err = api.Error(connect.CodeFailedPrecondition, api.ErrorDetail{Reason: api.ReasonMemberTooOld}, "%v", err)
	case info.isCommand, info.isBackground, method == "Status", method == "Backup":
		// A command has already taken effect. An operator needs the status and a backup before an upgrade.
		return res, nil
	default:
		// A member's middleware denies a stream with the status 200, and without the header.
		err = m.checkRelease(r.Context(), info)
	}
	if err != nil {
		_ = res.Body.Close() // the response is of no use
		return nil, err
	}
	return res, nil
}

// checkRelease fails unless a response of m states a supported release. info describes the attempt that waits for it.
func (m *member) checkRelease(ctx context.Context, info attemptInfo) error {
	options := attempt.Options{Limit: info.Limit, Delays: info.Delays, QueueMovedAt: info.QueueMovedAt}
	ctx = context.WithValue(ctx, attemptKey{}, attemptInfo{Options: options, isReleaseCheck: true})
	_, err := m.Status(ctx, &dmtv1.StatusRequest{Clusters: new(api.ContactNone)})
	return err
}

// holdsResult reports whether a response has the result of an RPC. "Not found" is one, because an ignored field can
// cause it. Other errors may lack release.Header, because a proxy or a member's middleware sends them too.
func holdsResult(res *http.Response) bool {
	mediaType, _, _ := mime.ParseMediaType(res.Header.Get("Content-Type")) // an invalid type is none
	return res.StatusCode == http.StatusOK || res.StatusCode == http.StatusNotFound && mediaType == "application/json"
}
