package server_test

import (
	"html"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
)

// visitor keeps cookies, follows redirects and asks for HTML, like a browser.
type visitor struct {
	t      *testing.T
	client *http.Client
}

func newVisitor(t *testing.T) visitor {
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	client := httpClient(t)
	client.Jar = jar
	return visitor{t, client}
}

// want checks the status and the texts of a response. A text that begins with "!" must be absent.
func (v visitor) want(res *http.Response, err error, status int, texts []string) {
	v.t.Helper()
	if err != nil {
		v.t.Fatal(err)
	}
	defer res.Body.Close()

	body, err := io.ReadAll(res.Body)
	if err != nil {
		v.t.Fatal(err)
	}
	page := html.UnescapeString(string(body))
	if _, rest, ok := strings.Cut(page, "</style>"); ok {
		page = rest
	}

	if res.StatusCode != status {
		v.t.Errorf("%s = %d, want %d: %s", res.Request.URL, res.StatusCode, status, page)
	}
	for _, text := range texts {
		text, isUnwanted := strings.CutPrefix(text, "!")
		if strings.Contains(page, text) == isUnwanted {
			v.t.Errorf("%s has %q: %v, want %v: %s", res.Request.URL, text, isUnwanted, !isUnwanted, page)
		}
	}
}

func (v visitor) open(address, path string, status int, texts ...string) {
	v.t.Helper()
	req, err := http.NewRequestWithContext(v.t.Context(), http.MethodGet, "http://"+address+path, http.NoBody)
	if err != nil {
		v.t.Fatal(err)
	}
	req.Header.Set("Accept", "text/html,*/*;q=0.8")

	res, err := v.client.Do(req)
	v.want(res, err, status, texts)
}

func (v visitor) logIn(address, secret, to string, status int, texts ...string) {
	v.t.Helper()
	res, err := v.client.PostForm("http://"+address+"/login", url.Values{"token": {secret}, "to": {to}})
	v.want(res, err, status, texts)
}

func (v visitor) cookies(address string) []*http.Cookie {
	return v.client.Jar.Cookies(&url.URL{Scheme: "http", Host: address, Path: "/"})
}

// secure gives some clusters one admin token, and returns a client of each that has it.
func secure(t *testing.T, addresses ...string) (admins []authClient) {
	t.Helper()
	for _, address := range addresses {
		admins = append(admins, newAuthClient(t, address, nil))
	}

	secret := shareToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}, admins...)
	for i := range admins {
		admins[i].secret = secret
	}
	return admins
}

func TestSession_WorksOnAllMembersUntilItEnds(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		admin := secure(t, c.Addr(0))[0]
		secret := admin.createToken(t, &dmtv1.Token{Name: "on-call", Role: "read"})

		v := newVisitor(t)
		v.open(c.Addr(0), "/usage", http.StatusOK, "These pages need a token")
		v.logIn(c.Addr(0), secret, "/usage", http.StatusOK, "<h1>Usage", "<strong>on-call</strong>", "Log out")
		c.Kill(1)
		c.Restart(1)
		v.open(c.Addr(1), "/usage", http.StatusOK, "<h1>Usage")
		v.open(c.Addr(2), "/usage?only=access", http.StatusNoContent)
		v.open(c.Addr(2), "/login?to=/usage", http.StatusOK, "You are logged in with the token <strong>on-call")

		res, err := v.client.PostForm("http://"+c.Addr(2)+"/logout", nil)
		v.want(res, err, http.StatusOK, []string{"You have logged out"})
		if left := v.cookies(c.Addr(0)); len(left) > 0 {
			t.Errorf("cookies after the logout = %v, want none", left)
		}
		v.open(c.Addr(0), "/usage", http.StatusOK, "These pages need a token")

		v.logIn(c.Addr(0), secret, "/usage", http.StatusOK, "<h1>Usage")
		if _, err := admin.tracker().RevokeToken(t.Context(), &dmtv1.RevokeTokenRequest{Name: "on-call"}); err != nil {
			t.Fatal(err)
		}
		c.WaitEqual()
		v.open(c.Addr(0), "/usage?only=access", http.StatusOK, "Log in again", "was revoked")

		old := auth.NewSession(admin.secret, auth.ByMember, time.Now().Add(-auth.SessionLifetime))
		cookie := v.cookies(c.Addr(0))[0]
		cookie.Value = auth.Cookie{Session: old}.String()
		v.client.Jar.SetCookies(&url.URL{Scheme: "http", Host: c.Addr(0)}, []*http.Cookie{cookie})
		v.open(c.Addr(0), "/usage", http.StatusOK, "Log in again: the session has expired")
	})
}

// All servers have one host name. Each cluster has its own token, and the two gateways have the same settings.
func TestSession_BelongsToOneClusterOrGateway(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		admins := secure(t, a.Addr(0), b.Addr(0))
		gateway := startGateway(t, nil, a, b).Addr()
		replica := startGateway(t, nil, a, b).Addr()
		ofA := admins[0].createToken(t, &dmtv1.Token{Name: "of-a", Role: "read"})

		v := newVisitor(t)
		v.logIn(a.Addr(0), ofA, "/", http.StatusOK)
		v.logIn(b.Addr(0), admins[1].createToken(t, &dmtv1.Token{Name: "of-b", Role: "read"}), "/", http.StatusOK)
		for _, path := range []string{"/cluster", "/senders?name=%5B", "/metric?metric=lat&tz=bad", "/changes?tz=bad"} {
			v.open(gateway, path, http.StatusOK, "These pages need a token")
		}
		v.logIn(gateway, ofA, "/", http.StatusUnauthorized, "cluster c1: the token is not valid")
		v.logIn(gateway, shareToken(t, &dmtv1.Token{Name: "of-both", Role: "read"}, admins...), "/", http.StatusOK)

		v.open(a.Addr(0), "/", http.StatusOK, "<strong>of-a</strong>")
		v.open(b.Addr(0), "/", http.StatusOK, "<strong>of-b</strong>")
		for _, path := range []string{"/", "/changes", "/senders", "/cluster", "/metric?metric=lat&by=dmt_cluster&week=on", "/explain?metric=lat"} {
			v.open(replica, path, http.StatusOK, "<strong>of-both</strong>", "!token is not valid", "!authentication required")
		}
		v.open(replica, "/plot.svg?metric=lat", http.StatusOK, "</svg>")
		v.open(replica, "/explain?only=access", http.StatusNoContent)

		if _, err := admins[1].tracker().RevokeToken(t.Context(), &dmtv1.RevokeTokenRequest{Name: "of-both"}); err != nil {
			t.Fatal(err)
		}
		v.open(replica, "/explain?only=access", http.StatusOK, "Log in again: cluster c1: the token is not valid")
	})
}

// A copy of the cookie is presented to every route but the pages, in each way that a token could be.
func TestSession_DoesNotWorkForTheAPI(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		admin := secure(t, c.Addr(0))[0]
		member, gateway := c.Addr(0), startGateway(t, nil, c).Addr()
		client := httpClient(t)

		for _, issuer := range []string{member, gateway} {
			v := newVisitor(t)
			v.logIn(issuer, admin.secret, "/", http.StatusOK)
			cookie := v.cookies(issuer)[0]
			session, _, _ := strings.Cut(cookie.Value, ".")
			if strings.Contains(cookie.Value, admin.secret[4:]) {
				t.Errorf("the cookie %v contains the token", cookie)
			}

			f := func(address, method, path string) {
				t.Helper()
				for _, header := range [][2]string{{"Cookie", cookie.String()}, {"Authorization", "Bearer " + cookie.Value}, {"Authorization", "Bearer " + session}, {"Authorization", "Dmt-Session " + session}} {
					req, err := http.NewRequestWithContext(t.Context(), method, "http://"+address+path, strings.NewReader("{}"))
					if err != nil {
						t.Fatal(err)
					}
					req.Header.Set("Content-Type", "application/json")
					req.Header.Set(header[0], header[1])

					res, err := client.Do(req)
					v.want(res, err, http.StatusUnauthorized, nil)
				}
			}
			for _, address := range []string{member, gateway} {
				f(address, http.MethodGet, "/api/v1/labels")
				f(address, http.MethodGet, "/metrics")
				f(address, http.MethodPost, "/dmt.v1.Tracker/Metrics")
				f(address, http.MethodPost, "/dmt.v1.Tracker/Status")
			}
			f(member, http.MethodPost, "/dmt.v1.Tracker/Tokens")
			f(gateway, http.MethodPost, "/dmt.v1.Tracker/Senders")
			if issuer == member {
				f(member, http.MethodPost, "/dmt.v1.Tracker/Senders")
				f(member, http.MethodPost, "/dmt.v1.Federation/Begin")
			}
		}
	})
}

// A proxy may drop the session on its way to a cluster. The login must say so, and not lead back to itself.
func TestSession_LoginOfAGatewayFailsIfAClusterLacksIt(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		admin := secure(t, c.Addr(0))[0]
		forward := proxyTo(t, c.Addr(0))
		proxy := serveInBubble(t, func(w http.ResponseWriter, r *http.Request) {
			if !strings.HasPrefix(r.Header.Get("Authorization"), "Bearer ") {
				r.Header.Del("Authorization")
			}
			forward(w, r)
		})
		gateway := startGateway(t, func(o *server.GatewayOptions) { withCluster("c0", proxy)(o) })

		newVisitor(t).logIn(gateway.Addr(), admin.secret, "/", http.StatusUnauthorized, "a cluster accepts no login")
	})
}

func TestPages_OnlyTheClusterIsOpenWithoutAQuorum(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		addAt(t, c, "stored_name", "web-1", time.Now().Unix(), 1)
		admin := secure(t, c.Addr(0))[0]
		writer := admin.createToken(t, &dmtv1.Token{Name: "agent", Role: "write"})
		gateway := startGateway(t, nil, c).Addr()
		c.WaitEqual()
		clusterID := c.Server(0).Node().ClusterID()

		v := newVisitor(t)
		v.logIn(c.Addr(0), writer, "/usage", http.StatusForbidden, "has the role write", `href="./login?to=%2Fusage"`, `href="./cluster"`)

		c.Kill(1)
		c.Kill(2)
		time.Sleep(15 * time.Second)
		v.open(c.Addr(0), "/cluster", http.StatusOK, c.Addr(1), "no leader")

		for _, address := range []string{c.Addr(0), gateway} {
			v := newVisitor(t)
			v.open(address, "/cluster", http.StatusOK, "These pages need a token", "!"+c.Addr(1))
			v.logIn(address, "dmt_wrong", "/cluster", http.StatusUnauthorized, "!"+c.Addr(1))
			v.logIn(address, admin.secret, "/cluster", http.StatusOK, c.Addr(1), "no leader")

			for _, path := range []string{"/", "/changes", "/senders", "/metric?metric=lat", "/explain?metric=lat", "/plot.svg?metric=lat"} {
				v.open(address, path, http.StatusServiceUnavailable, `href="./cluster"`, `data-refresh="10"`, "!stored_name", "!"+clusterID)
			}
		}
	})
}

func TestPages_ABrowserAlwaysGetsOne(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		gateway := startGateway(t, nil, c).Addr()
		v := newVisitor(t)

		v.open(c.Addr(0), "/clusters", http.StatusNotFound, "its address is unknown", `href="./usage"`, `data-refresh="0"`)
		v.open(c.Addr(0), "/metric/a%2Fb/c", http.StatusNotFound, `href="./../../cluster"`)
		v.open(c.Addr(0), "/logout", http.StatusNotFound, "accepts only POST", `href="./cluster"`)
		v.open(c.Addr(0), "/plot.svg?metric=a&last=x", http.StatusBadRequest, "last: ", `href="./cluster"`)
		v.open(gateway, "/usage", http.StatusBadRequest, "this is a gateway", `href="./cluster"`, `!href="./usage"`)

		program := dial(t, c.Addr(0))
		wantPage(t, program, "/clusters", http.StatusNotFound, `"reason":"unknown_method"`)
		if _, body := program.get("/plot.svg?metric=a&last=x"); !strings.HasPrefix(body, "last: ") {
			t.Errorf("error of an image for a program = %s, want a line of text", body)
		}

		c.Kill(0)
		v.open(gateway, "/", http.StatusServiceUnavailable, "cluster c0 is unavailable", `href="./cluster"`, `data-refresh="10"`)
		v.open(gateway, "/cluster", http.StatusOK, c.Addr(0), "unavailable")
	})
}
