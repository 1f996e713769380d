package transport

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
)

// ServeHTTP handles GET /raft. It runs all checks before hijacking the connection, so
// a rejected peer gets an ordinary HTTP error and never reaches Raft's decoder.
func (l *Layer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if status, reason := l.checkUpgrade(r); status != 0 {
		if status == http.StatusUpgradeRequired {
			w.Header().Set("Connection", "Upgrade")
			w.Header().Set("Upgrade", upgradeProtocol)
		}
		http.Error(w, reason, status)
		return
	}
	from := raft.ServerID(r.Header.Get(headerMember))
	if err := checkRelease(from, r.Header); err != nil {
		http.Error(w, err.Error(), http.StatusPreconditionFailed)
		return
	}

	theirs, err := parseHandshake(r.Header)
	ours := l.member.Handshake(theirs.Committed.Index)
	if err == nil {
		err = l.member.CheckHandshake(from, theirs)
	}
	if err != nil {
		for _, h := range ours.headers() {
			w.Header().Set(h[0], h[1])
		}
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	conn, rw, err := http.NewResponseController(w).Hijack()
	if err != nil {
		http.Error(w, "cannot upgrade this connection to a Raft connection", http.StatusInternalServerError)
		return
	}
	c, err := l.trackConn(conn, rw.Reader, from)
	if err != nil {
		return // trackConn has closed the connection
	}
	if err := writeUpgradeResponse(c, rw.Writer, ours); err != nil {
		_ = c.Close() // the peer will dial again, so the error is not reported
		return
	}

	select {
	case l.acceptedConns <- &receiverConn{raftConn: c}:
	case <-l.done:
		_ = c.Close() // the transport was closed during the handshake
	}
}

// writeUpgradeResponse sends the 101 and clears the deadlines set by the HTTP server.
func writeUpgradeResponse(c *raftConn, w *bufio.Writer, hs Handshake) error {
	if err := c.SetDeadline(time.Now().Add(dialTimeout)); err != nil {
		return err
	}
	// Write errors can be ignored here, because the bufio.Writer returns its first error from
	// Flush.
	_, _ = io.WriteString(w, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: "+upgradeProtocol+"\r\n")
	for _, h := range append(hs.headers(), [2]string{headerReceipts, "1"}, [2]string{release.Header, release.Current}) {
		_, _ = fmt.Fprintf(w, "%s: %s\r\n", h[0], h[1])
	}
	_, _ = io.WriteString(w, "\r\n")
	if err := w.Flush(); err != nil {
		return err
	}
	return c.SetDeadline(time.Time{})
}

// checkUpgrade returns the status and reason for rejecting r, or 0 to accept it.
func (l *Layer) checkUpgrade(r *http.Request) (int, string) {
	ours := l.member.ClusterID()
	switch theirs := r.Header.Get(headerCluster); {
	case r.Method != http.MethodGet:
		return http.StatusMethodNotAllowed, "raft streams are opened by GET"
	case r.ProtoMajor != 1:
		return http.StatusHTTPVersionNotSupported, "raft streams are opened over HTTP/1.1"
	case !headerHasToken(r.Header, "Connection", "upgrade") || r.Header.Get("Upgrade") != upgradeProtocol:
		return http.StatusUpgradeRequired, "want Upgrade: " + upgradeProtocol
	case r.ContentLength != 0:
		return http.StatusBadRequest, "a raft stream is opened without a body"
	case ours == "":
		return http.StatusServiceUnavailable, "this member has not joined a cluster yet"
	case theirs != ours:
		return http.StatusConflict, fmt.Sprintf("cluster id %.*q, this cluster is %q", codec.MaxClusterID, theirs, ours)
	case r.Header.Get(headerGroup) != "0":
		return http.StatusNotFound, "unknown raft group"
	case !l.member.ValidID(raft.ServerID(r.Header.Get(headerMember))):
		return http.StatusBadRequest, headerMember + ": want id@uuid"
	case r.Header.Get(headerTarget) != string(l.member.LocalID()):
		return http.StatusMisdirectedRequest, fmt.Sprintf("%s is not this member, which is %s", headerTarget, l.member.LocalID())
	}
	return 0, ""
}

// headerHasToken reports whether a comma-separated header contains token.
func headerHasToken(h http.Header, name, token string) bool {
	for _, v := range h.Values(name) {
		for part := range strings.SplitSeq(v, ",") {
			if strings.EqualFold(strings.TrimSpace(part), token) {
				return true
			}
		}
	}
	return false
}
