package discovery

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// fakeNode is a member of the cluster with that ID.
type fakeNode string

func (n fakeNode) ClusterID() string     { return string(n) }
func (fakeNode) Epoch() string           { return "e1" }
func (fakeNode) PeerAddresses() []string { return []string{"127.0.0.1:2", "127.0.0.1:3"} }

// pin is that of the cluster c1 in the epoch e1. Members of different releases must agree on it.
const pin = "cdf07d3f5d17625fcdc6d2b453ab5872"

// serve returns the header of the response, and the path that the handler has seen.
func serve(node Node, r *http.Request) (header http.Header, path string) {
	w := httptest.NewRecorder()
	handler := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { path = r.URL.Path })
	Wrap(node, ListMembers(node, handler)).ServeHTTP(w, r)
	return w.Header(), path
}

func TestListMembers(t *testing.T) {
	const list = pin + " 127.0.0.1:2 127.0.0.1:3"
	for name, c := range map[string]struct {
		node   fakeNode
		change func(*http.Request)
		want   string
	}{
		"other list":     {"c1", func(*http.Request) {}, list},
		"HTTP/2":         {"c1", func(r *http.Request) { r.ProtoMajor, r.ProtoMinor = 2, 0 }, list},
		"same list":      {"c1", func(r *http.Request) { r.Header.Set(api.MembersHeader, api.ParseMemberList(list).Digest()) }, "same"},
		"not asked":      {"c1", func(r *http.Request) { r.Header.Del(api.MembersHeader) }, ""},
		"open route":     {"c1", func(r *http.Request) { r.URL.Path = "/healthz" }, ""},
		"proxy header":   {"c1", func(r *http.Request) { r.Header.Set("X-Forwarded-For", "127.0.0.9") }, pin},
		"HTTP/1.0":       {"c1", func(r *http.Request) { r.ProtoMinor = 0 }, pin},
		"not yet joined": {"", func(*http.Request) {}, "same"},
	} {
		r := httptest.NewRequest(http.MethodPost, trackerPath+"Ingest", nil)
		r.Header.Set(api.MembersHeader, "0")
		c.change(r)
		if header, _ := serve(c.node, r); header.Get(api.MembersHeader) != c.want {
			t.Errorf("%s: %s is %q, want %q", name, api.MembersHeader, header.Get(api.MembersHeader), c.want)
		}
	}
}

func TestWrap_RemovesOnlyItsOwnPin(t *testing.T) {
	const rpc = trackerPath + "Ingest"
	header, path := serve(fakeNode("c1"), httptest.NewRequest(http.MethodPost, "/pinned/"+pin+rpc, nil))
	if path != rpc || header.Get(api.PinHeader) != pin {
		t.Errorf("own pin: path %q, confirmed %q; want %q, %q", path, header.Get(api.PinHeader), rpc, pin)
	}

	for _, unknown := range []string{
		api.PinnedPrefix(api.ClusterPin("c2", "e1")) + rpc,
		api.PinnedPrefix(api.ClusterPin("c1", "e2")) + rpc,
		api.PinnedPrefix(pin) + api.MemberPrefix + rpc, // it would bypass the rule of a proxy
		api.PinnedPrefix(pin) + "/healthz",
	} {
		header, path := serve(fakeNode("c1"), httptest.NewRequest(http.MethodPost, unknown, nil))
		if path != unknown || header.Get(api.PinHeader) != "" {
			t.Errorf("%s: path %q, confirmed %q; want it unchanged and unconfirmed", unknown, path, header.Get(api.PinHeader))
		}
	}
}

// The rules of a proxy for single RPCs would not match the pinned path.
func TestWrap_ServesNoPinnedPathThroughAProxy(t *testing.T) {
	const pinned = "/pinned/" + pin + trackerPath + "Delete"
	for name, change := range map[string]func(*http.Request){
		"proxy header": func(r *http.Request) { r.Header.Set("X-Forwarded-For", "127.0.0.9") },
		"HTTP/1.0":     func(r *http.Request) { r.ProtoMinor = 0 },
	} {
		r := httptest.NewRequest(http.MethodPost, pinned, nil)
		change(r)
		if header, path := serve(fakeNode("c1"), r); path != pinned || header.Get(api.PinHeader) != "" {
			t.Errorf("%s: path %q, confirmed %q; want it unchanged and unconfirmed", name, path, header.Get(api.PinHeader))
		}
	}
}
