package proxy

import (
	"bufio"
	"net/http"
	"net/netip"
	"strings"
	"testing"
)

func request(t *testing.T, version string, headers ...string) *http.Request {
	t.Helper()
	lines := append([]string{"GET / " + version, "Host: m1"}, headers...)
	r, err := http.ReadRequest(bufio.NewReader(strings.NewReader(strings.Join(lines, "\r\n") + "\r\n\r\n")))
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestTrusted_ClientAddress(t *testing.T) {
	trusted, err := ParseTrusted([]string{"10.1.0.0/16", " ::1", "::ffff:10.9.9.9"})
	if err != nil {
		t.Fatal(err)
	}
	f := func(remote, want string, forwardedFor ...string) {
		t.Helper()
		r := &http.Request{RemoteAddr: remote, Header: http.Header{"X-Forwarded-For": forwardedFor}}
		if got := trusted.ClientAddress(r); got != want {
			t.Errorf("ClientAddress from %s with %q = %s, want %s", remote, forwardedFor, got, want)
		}
	}
	f("192.0.2.1:9", "192.0.2.1:9", "192.0.2.7")
	f("10.1.0.1:9", "10.1.0.1:9")
	f("10.1.0.1:9", "192.0.2.7", "192.0.2.7")
	f("10.9.9.9:9", "192.0.2.7", "192.0.2.66, 192.0.2.7:4711")
	f("[::1]:9", "2001:db8::7", "192.0.2.66", "[2001:db8::7]:4711, 10.1.2.3")
	f("10.1.0.1:9", "10.1.2.3", "192.0.2.66, unknown, 10.1.2.3")
}

func TestParseTrusted_Invalid(t *testing.T) {
	for _, text := range []string{"", "nginx", "10.0.0.1:80", "10.0.0.0/33"} {
		if got, err := ParseTrusted([]string{text}); err == nil {
			t.Errorf("ParseTrusted(%q) = %v, want an error", text, got)
		}
	}
}

// ClientAddress is logged, so it must never return arbitrary text from the header.
func FuzzClientAddress(f *testing.F) {
	f.Add("192.0.2.7, fe80::1%text, 10.0.0.2:1")
	f.Fuzz(func(t *testing.T, header string) {
		r := &http.Request{RemoteAddr: "10.0.0.1:9", Header: http.Header{"X-Forwarded-For": {header}}}
		got := Trusted{netip.MustParsePrefix("10.0.0.0/8")}.ClientAddress(r)
		if ip, err := netip.ParseAddr(got); got != r.RemoteAddr && (err != nil || ip.Zone() != "") {
			t.Errorf("ClientAddress with %q = %q, want an IP address", header, got)
		}
	})
}

func TestTrace_Signs(t *testing.T) {
	f := func(want, version string, headers ...string) {
		t.Helper()
		if got := Evidence(request(t, version, headers...)); got != want {
			t.Errorf("Trace(%s %q) = %q, want %q", version, headers, got, want)
		}
	}
	f("", "HTTP/1.1", "Dmt-Forwarded: m1", "Connection: Upgrade")
	f("HTTP/1.0", "HTTP/1.0")
	f("HTTP/2.0", "HTTP/2.0")
	f("Connection: close", "HTTP/1.1", "Connection: close")
	for _, h := range []string{"x-forwarded-for:", "X-Forwarded-Host: a", "X-Real-IP: ::1", "Via: 1.1 a", "Forwarded: for=a"} {
		f("proxy headers", "HTTP/1.1", h)
	}
}

func TestUsesHTTPS_Headers(t *testing.T) {
	for header, want := range map[string]bool{
		"Origin: https://a": true, "X-Forwarded-Proto: HTTPS, http": true, `Forwarded: for=a;proto="https"`: true,
		"Origin: http://a": false, "X-Forwarded-Proto: http": false, "Forwarded: proto=http": false,
	} {
		if got := UsesHTTPS(request(t, "HTTP/1.1", header)); got != want {
			t.Errorf("UsesHTTPS(%s) = %v, want %v", header, got, want)
		}
	}
}
