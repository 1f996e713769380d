package server_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/server/proxy"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// startNginx runs the documented configuration in front of upstream, and the default
// settings under /bare/. It returns a transport that reaches nginx as https://proxy.
func startNginx(t *testing.T, upstream string) *http.Transport {
	t.Helper()
	site, err := os.ReadFile("../../docs/nginx/dmt.conf")
	if err != nil {
		t.Fatal(err)
	}
	dir := makeCA(t)
	socket := testenv.SocketPath(t)
	config := "daemon off; master_process off; pid pid; events {} http { access_log off;"
	for _, module := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		config += module + "_temp_path tmp;"
	}
	config += strings.NewReplacer(
		"10.0.0.1:7171", upstream, "10.0.0.2:7171", upstream, "10.0.0.3:7171", upstream,
		"listen 443", "set_real_ip_from unix:; real_ip_header Test-Client; listen unix:"+socket,
		"/etc/nginx/tls/proxy", filepath.Join(dir, "member"),
		"location /dmt/", fmt.Sprintf("location /bare/ { proxy_pass http://%s/; } location /dmt/", upstream),
	).Replace(string(site)) + "}"
	if err := os.WriteFile(filepath.Join(dir, "nginx.conf"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "nginx", "-p", dir, "-c", "nginx.conf", "-e", "stderr")
	cmd.Stderr = t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	running, exited := context.WithCancelCause(context.Background())
	go func() { exited(cmd.Wait()) }()
	t.Cleanup(func() { <-running.Done() })
	dial := func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", socket) }
	for deadline := time.Now().Add(hangTimeout); ; time.Sleep(10 * time.Millisecond) {
		conn, err := dial(running, "", "")
		if err == nil {
			conn.Close()
			break
		}
		if running.Err() != nil || time.Now().After(deadline) {
			t.Fatalf("nginx does not listen: %v; exit: %v", err, context.Cause(running))
		}
	}
	transport := &http.Transport{DialContext: dial, TLSClientConfig: loadKeyPair(t, dir, "client").Client()}
	transport.TLSClientConfig.ServerName = "127.0.0.1"
	t.Cleanup(transport.CloseIdleConnections)
	return transport
}

func TestNginx_TLS(t *testing.T) {
	if _, err := exec.LookPath("nginx"); err != nil {
		t.Skip("nginx is not installed")
	}
	trusted, err := proxy.ParseTrusted([]string{"127.0.0.1"})
	if err != nil {
		t.Fatal(err)
	}
	var audit lockedBuffer
	srv := startReady(t, server.Options{TrustedProxies: trusted, Audit: slog.New(slog.NewTextHandler(&audit, nil))})
	secret := newAuthClient(t, srv.Addr(), nil).createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
	transport := startNginx(t, srv.Addr())
	for _, prefix := range []string{"/dmt", "/bare"} {
		a := authClient{httpClient: &http.Client{Transport: transport}, baseURL: "https://proxy" + prefix}
		for path, want := range map[string]string{
			"/dmt.v1.Tracker/Tokens": "needs_credentials", "/dmt.v1.Tracker/Join": "needs_credentials",
			"/dmt.v1.Peer/ResetToken": "through a proxy", "/dmt.v1.Peer/dmt.v1.Tracker/Delete": "through a proxy", "/raft": "through a proxy",
		} {
			if got := a.requestDenial(t, path, "Dmt-Forwarded", "1", "Test-Client", "192.0.2.7", "X-Forwarded-For", "192.0.2.66"); !strings.Contains(got, want) {
				t.Errorf("%s%s with headers: %q, want %s", prefix, path, got, want)
			}
			if got := a.requestDenial(t, path); !strings.Contains(got, want) {
				t.Errorf("%s%s: %q, want %s", prefix, path, got, want)
			}
		}
		if log := audit.String(); prefix == "/dmt" && (!strings.Contains(log, "from=192.0.2.7 ") || strings.Contains(log, "192.0.2.66")) {
			t.Errorf("audit log: %s, want the address that nginx saw", log)
		}
		checkWriteAndWatch(t, a.withToken(secret))
		checkLoginAndLinks(t, a, secret)
	}
}

func checkWriteAndWatch(t *testing.T, a authClient) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	c, err := client.New([]string{a.baseURL}, client.Options{HTTPClient: a.httpClient, Token: a.secret})
	if err != nil {
		t.Fatal(err)
	}
	c.Recorder("n", client.RecorderOptions{}).AddInts("m", []int64{1, 2, 3})
	if err := c.Close(ctx); err != nil {
		t.Fatalf("write to %s: %v", a.baseURL, err)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, a.baseURL+"/dmt.v1.Tracker/Watch", strings.NewReader(`{"query":{"metric":"m"}}`))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	req.SetBasicAuth("anyone", a.secret)
	res, err := a.httpClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if line, err := bufio.NewReader(res.Body).ReadString('\n'); err != nil || !strings.Contains(line, `"count"`) {
		t.Errorf("Watch at %s: %q, %v, want a result", a.baseURL, line, err)
	}
}

func checkLoginAndLinks(t *testing.T, a authClient, secret string) {
	t.Helper()
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	browser := &http.Client{Transport: a.httpClient.Transport, Jar: jar}
	links := regexp.MustCompile(`(?:href|src|action)="([^"#]+)"`)
	f := func(method, path string, form url.Values, want string) {
		t.Helper()
		req, err := http.NewRequestWithContext(t.Context(), method, a.baseURL+path, strings.NewReader(form.Encode()))
		if err != nil {
			t.Fatal(err)
		}
		req.Header = http.Header{"Content-Type": {"application/x-www-form-urlencoded"}, "Origin": {"https://proxy"}, "Sec-Fetch-Site": {"same-origin"}}
		res, err := browser.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		body, err := io.ReadAll(res.Body)
		if at := res.Request.URL.String(); err != nil || res.StatusCode != http.StatusOK || at != a.baseURL+want {
			t.Fatalf("%s %s ends at %s with %s, %v, want %s", method, req.URL, at, res.Status, err, want)
		}
		for _, link := range links.FindAllSubmatch(body, -1) {
			if to, err := res.Request.URL.Parse(string(link[1])); err != nil || !strings.HasPrefix(to.String(), a.baseURL+"/") {
				t.Errorf("%s links to %s, %v", res.Request.URL, to, err)
			}
		}
	}
	const page = "/metric?metric=m"
	f(http.MethodGet, page, nil, "/login?to="+url.QueryEscape(page))
	f(http.MethodPost, "/login", url.Values{"token": {secret}, "to": {page}}, page)
	f(http.MethodGet, "/", nil, "/")
	for _, elsewhere := range []string{strings.Replace(a.baseURL, "https", "http", 1) + "/", "https://proxy/other/"} {
		if u, err := url.Parse(elsewhere); err != nil || len(jar.Cookies(u)) > 0 {
			t.Errorf("the cookie is sent to %s, %v", elsewhere, err)
		}
	}
	f(http.MethodPost, "/logout", nil, "/login?out")
	f(http.MethodGet, "/", nil, "/login?to=%2F")
}
