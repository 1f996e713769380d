// Package proxy interprets the headers and other traces that reverse proxies add to a request.
//
// Any client can forge these traces. A trace that can only restrict a request is therefore accepted
// from any address. All other traces are accepted only from trusted proxies.
package proxy

import (
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// Trusted lists the networks of proxies that append their client's address to
// X-Forwarded-For.
type Trusted []netip.Prefix

// ParseTrusted parses IP addresses and networks in CIDR notation.
func ParseTrusted(list []string) (Trusted, error) {
	var t Trusted
	for _, text := range list {
		text = strings.TrimSpace(text)
		if ip, err := netip.ParseAddr(text); err == nil {
			ip = ip.Unmap()
			t = append(t, netip.PrefixFrom(ip, ip.BitLen()))
			continue
		}
		network, err := netip.ParsePrefix(text)
		if err != nil {
			return nil, fmt.Errorf("%q is neither an IP address nor a network like 10.0.0.0/24", text)
		}
		t = append(t, network)
	}
	return t, nil
}

func (t Trusted) contains(ip netip.Addr) bool {
	return slices.ContainsFunc(t, func(p netip.Prefix) bool { return p.Contains(ip) })
}

// ClientAddress returns the last address in X-Forwarded-For that is not a trusted proxy; the client
// may have forged the earlier addresses. It returns r.RemoteAddr if the request did not come from a
// trusted proxy.
func (t Trusted) ClientAddress(r *http.Request) string {
	client := r.RemoteAddr
	if len(t) == 0 || !t.contains(parseAddress(client)) {
		return client
	}
	hops := strings.Split(strings.Join(r.Header.Values("X-Forwarded-For"), ","), ",")
	for _, hop := range slices.Backward(hops) {
		ip := parseAddress(hop)
		if !ip.IsValid() {
			break
		}
		client = ip.String()
		if !t.contains(ip) {
			break
		}
	}
	return client
}

// parseAddress parses an IP address with an optional port. It returns the zero Addr for any other text.
func parseAddress(text string) netip.Addr {
	text = strings.TrimSpace(text)
	if ip, err := netip.ParseAddr(text); err == nil {
		return ip.Unmap().WithZone("")
	}
	if withPort, err := netip.ParseAddrPort(text); err == nil {
		return withPort.Addr().Unmap().WithZone("")
	}
	return netip.Addr{}
}

// proxyHeaders are the headers that common proxies add, in addition to X-Forwarded-*.
var proxyHeaders = []string{"Forwarded", "Via", "X-Real-Ip", "X-Client-Ip", "True-Client-Ip", "Cf-Connecting-Ip"}

// HasHeaders reports whether a request has a header that proxies add.
func HasHeaders(r *http.Request) bool {
	for name := range r.Header {
		if strings.HasPrefix(name, "X-Forwarded-") || slices.Contains(proxyHeaders, name) {
			return true
		}
	}
	return false
}

// Evidence returns a sign that a request came through a proxy, such as "proxy headers". It returns
// "" if the request may have come directly from a member.
func Evidence(r *http.Request) string {
	if HasHeaders(r) {
		return "proxy headers"
	}
	// Members always use persistent HTTP/1.1 connections. This check detects nginx, which by default
	// adds no header.
	switch {
	case r.ProtoMajor != 1 || r.ProtoMinor != 1:
		return r.Proto
	case r.Close:
		return "Connection: close"
	}
	return ""
}

// UsesHTTPS reports whether the client claims to have reached this server, or a proxy in front of
// it, over TLS. If a proxy adds no header, the browser's Origin header still reveals the scheme.
func UsesHTTPS(r *http.Request) bool {
	header := func(name string) string { return strings.ToLower(r.Header.Get(name)) }
	return r.TLS != nil ||
		strings.HasPrefix(header("Origin"), "https://") ||
		strings.HasPrefix(header("X-Forwarded-Proto"), "https") ||
		strings.Contains(strings.ReplaceAll(header("Forwarded"), `"`, ""), "proto=https")
}
