package server_test

import (
	"net/http"
	"strings"
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// A request that another site makes a browser send can neither change nor read anything.
func TestOrigin_OtherSites(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		f := func(host, path string, want int, headers ...string) {
			t.Helper()
			method := http.MethodGet
			if strings.HasPrefix(path, "/dmt") {
				method = http.MethodPost
			}
			req, err := http.NewRequestWithContext(t.Context(), method, "http://"+c.Addr(0)+path, strings.NewReader("{}"))
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Content-Type", "application/json")
			if host != "" {
				req.Host = host
			}
			for i := 0; i < len(headers); i += 2 {
				req.Header.Set(headers[i], headers[i+1])
			}
			res, err := httpClient(t).Do(req)
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			if res.StatusCode != want {
				t.Errorf("%s%s %v: %s, want %d", host, path, headers, res.Status, want)
			}
		}
		const status = "/dmt.v1.Tracker/Status"
		f("", status, 200)
		f("localhost:7171", status, 200)
		f("db1:7171", "/", 200) // a host name without a dot belongs to the local network
		f("rebound.example.org", "/", 403)
		f("rebound.example.org:7171", status, 403)
		f("", status, 403, "Origin", "https://example.org")
		f("", status, 403, "Sec-Fetch-Site", "cross-site")
		f("", status, 200, "Origin", "http://"+c.Addr(0))

		// With tokens, only member routes need no token, and a web page cannot pose as a member.
		newAuthClient(t, c.Addr(0), nil).createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		f("rebound.example.org", status, 401)
		f("rebound.example.org", status, 401, "Dmt-Forwarded", "m1")
		f("rebound.example.org", "/dmt.v1.Peer"+status, 403)
	})
}
