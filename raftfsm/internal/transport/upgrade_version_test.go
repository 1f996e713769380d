package transport

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

// HTTP/2 cannot hand its connection over to Raft.
func TestCheckUpgrade_NeedsHTTP1(t *testing.T) {
	id := serverID("b", uuidB)
	l := &Layer{member: fakeMember{cluster: "c1", id: id}}

	r := httptest.NewRequest(http.MethodGet, "/raft", nil)
	r.Header.Set("Connection", "Upgrade")
	r.Header.Set("Upgrade", upgradeProtocol)
	r.Header.Set(headerCluster, "c1")
	r.Header.Set(headerGroup, "0")
	r.Header.Set(headerMember, string(serverID("a", uuidA)))
	r.Header.Set(headerTarget, string(id))

	for version, want := range map[int]int{1: 0, 2: http.StatusHTTPVersionNotSupported} {
		r.ProtoMajor = version
		if got, reason := l.checkUpgrade(r); got != want {
			t.Errorf("checkUpgrade over HTTP/%d = %d, %q; want %d", version, got, reason, want)
		}
	}
}
