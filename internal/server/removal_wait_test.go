package server_test

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// strandDelete is beginDelete on the first of two members, after the loss of the other.
func strandDelete(t *testing.T, c *clustertest.Cluster, selector string) (finish func()) {
	c.WaitEqual()
	c.Kill(1)
	time.Sleep(2 * time.Second)
	return beginDelete(t, c, selector)
}

// beginDelete gives the first member a delete of the node "gone" that has no steps yet. It applies the entries
// itself, because a leader would log the steps at once. The cluster must not commit anything afterwards.
func beginDelete(t *testing.T, c *clustertest.Cluster, selector string) (finish func()) {
	synctest.Wait()
	db := c.Server(0).Node().Store()
	apply := func(e *storage.Entry) error {
		e.Index, e.Term = db.Applied()
		e.Index++
		e.ClockMs = db.ClockMs()
		_, err := db.Apply(e)
		return err
	}

	deletion := &storage.Deletion{Metric: selector, Nodes: []string{"gone"}, Span: window.Span{From: window.MinTime, To: window.MaxTime}}
	if err := apply(&storage.Entry{Kind: storage.KindDelete, Deletion: deletion, InSteps: true}); err != nil {
		t.Fatal(err)
	}
	return func() {
		err := db.ContinueRemovals(t.Context(), func(step *storage.RemovalStep) error {
			return apply(&storage.Entry{Kind: storage.KindRemovalStep, RemovalStep: step})
		})
		if err != nil {
			t.Error(err)
		}
	}
}

func withMatch(path, selector string) string {
	return "/api/v1/" + path + "?match[]=" + url.QueryEscape(selector)
}

func TestReads_WaitForADeleteOnlyIfTheyDependOnItsName(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 2)
		at := time.Now().Unix() - 60
		for _, metric := range []string{`lat{__res_unit="s",gr_uf6_e="1"}`, `cart_ms{route="/pay"}`, "lat_other", "lat_sum"} {
			addAt(t, c, metric, "stays", at, 1)
			addAt(t, c, metric, "gone", at, 2)
		}
		gateway := startGateway(t, nil, c).Addr()
		finish := strandDelete(t, c, "lat{*}")

		// Without a leader, a member answers only for the past.
		instantQuery := func(expression string) string { return fmt.Sprint(instantQuery(expression), "&time=", at+30) }

		// Each path is mapped to a part of its response.
		independent := map[string]string{
			instantQuery("histogram_count(increase(cart_ms[1h]))"):                 "stays",
			instantQuery("increase(cart_ms_count[1h])"):                            "stays",
			instantQuery("histogram_count(increase(lat_other[1h]))"):               "stays",
			instantQuery("histogram_count(increase(lat_sum[1h]))"):                 "stays",
			instantQuery("increase(lat_bytes_count[1h])"):                          `"result":[]`,
			instantQuery(`histogram_count(increase({__name__=~"ca.*ms"}[1h]))`):    "stays",
			instantQuery(`{__name__=~"lat.*"}`):                                    "error",
			withMatch("labels", "lat_other"):                                       "instance",
			withMatch("labels", `{__name__=~"cart.*",gr_e=""}`):                    "route",
			withMatch("label/route/values", "cart_ms_bucket"):                      "/pay",
			withMatch("label/__name__/values", `{__name__=~".+",__name__!~"l.*"}`): "cart_ms",
			withMatch("series", `{__name__=~"cart_ms|lat_other"}`):                 "lat_other",
			"/api/v1/metadata?metric=lat_other":                                    "histogram",
			"/":                                                                    "omits lat while",
			"/?q=lat":                                                              "lat_other",
			"/?q=" + url.QueryEscape("cart_ms{*}"):                                 "/pay",
			"/changes?top=4":                                                       "omits lat while",
			"/changes?names=cart*":                                                 "changes-summary",
			"/metric?metric=lat_seconds":                                           "lat_seconds",
		}
		dependent := []string{
			instantQuery("histogram_count(increase(lat[1h]))"),
			instantQuery("increase(lat_count[1h])"),
			instantQuery("increase(lat_seconds_count[1h])"),
			instantQuery(`histogram_count(increase({__name__=~"l.t"}[1h]))`),
			withMatch("label/instance/values", "lat_bucket"),
			withMatch("series", `{__name__=~".*_seconds"}`),
			"/api/v1/metadata?metric=lat_seconds",
			"/api/v1/label/__name__/values",
			"/changes?names=l*",
		}

		var requests sync.WaitGroup
		var isFinished atomic.Bool
		get := func(address, path, want string, wantWait bool) {
			_, body := dial(t, address).get(path)
			if waited := isFinished.Load(); waited != wantWait || !strings.Contains(body, want) {
				t.Errorf("%s%s has waited: %v, and ends with %s, want %v and %q", address, path, waited, body[max(0, len(body)-500):], wantWait, want)
			}
			if wantWait && (strings.Contains(body, "gone") || strings.Contains(body, `"error"`)) {
				t.Errorf("%s%s = %.500s, want a result without the deleted node", address, path, body)
			}
		}
		for _, address := range []string{c.Addr(0), gateway} {
			for path, want := range independent {
				requests.Go(func() { get(address, path, want, false) })
			}
			for _, path := range dependent {
				requests.Go(func() { get(address, path, "", true) })
			}
		}

		time.Sleep(8 * time.Second)
		isFinished.Store(true)
		finish()
		requests.Wait()
	})
}

func TestLinearizableReads_DoNotWaitForADeleteOfAnotherName(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		addAt(t, c, "lat", "gone", time.Now().Unix()-60, 1)
		addAt(t, c, "cart_ms", "stays", time.Now().Unix()-60, 1)
		beginDelete(t, c, "lat{*}")

		client := dial(t, c.Addr(0))
		wantPage(t, client, "/probe?record="+url.QueryEscape("n=increase(cart_ms_count[1h])"), http.StatusOK, "stays")

		f := func(method, body string, want int) {
			t.Helper()
			if status, text := client.post(method, body); status != want {
				t.Errorf("%s(%s) = %d %s, want %d", method, body, status, text, want)
			}
		}
		f("RetentionRules", `{"preview":{"pattern":"cart*","max_age":"7d"}}`, http.StatusOK)
		f("Metrics", `{"names_only":true,"omit_removing":true}`, http.StatusOK)
		f("Query", `{"metric":"lat_count"}`, http.StatusNotFound) // its hint would be about lat

		if len(c.Server(0).Node().Store().RemovalsInProgress()) == 0 {
			t.Error("the delete has ended, want the reads to return before")
		}
	})
}

func TestFirstPage_ShowsAnAlarmAndNoPartOfANameThatIsBeingDeleted(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startCluster(t, 2), startCluster(t, 1)
		addAt(t, a, "lat", "gone", time.Now().Unix()-60, 1)
		addAt(t, b, "lat", "stays", time.Now().Unix()-60, 1)
		gateway := startGateway(t, nil, a, b).Addr()
		strandDelete(t, a, "lat{*}")
		time.Sleep(90 * time.Second)

		wantPage(t, dial(t, a.Addr(0)), "/", http.StatusOK, "slow_removal")
		for _, address := range []string{a.Addr(0), gateway} {
			_, body := dial(t, address).get("/")
			if !strings.Contains(body, "omits lat while") || strings.Contains(body, "metric=lat") || strings.Contains(body, "No values") {
				t.Errorf("the first page of %s ends with %s, want only a note on lat", address, body[max(0, len(body)-1500):])
			}
		}
	})
}

func TestLimitedToken_NeitherWaitsForNorLearnsOfOtherDeletes(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 2)
		addAt(t, c, `secret_x{a="1"}`, "gone", time.Now().Unix()-60, 1)
		addAt(t, c, "own", "stays", time.Now().Unix()-60, 1)

		admin := newAuthClient(t, c.Addr(0), nil)
		admin.secret = admin.createToken(t, &dmtv1.Token{Name: "admin", Role: tokens.RoleAdmin})
		readerOf := func(name, pattern string) *http.Client {
			secret := admin.createToken(t, &dmtv1.Token{Name: name, Role: tokens.RoleRead, Metrics: []string{pattern}})
			return &http.Client{Transport: admin.withToken(secret), Timeout: 10 * time.Second}
		}
		outsider, insider := readerOf("outsider", "own"), readerOf("insider", "secret*")
		strandDelete(t, c, "secret_x{*}")

		for _, path := range []string{"/", "/?q=o", "/api/v1/label/__name__/values"} {
			res, err := outsider.Get(admin.baseURL + path)
			if err != nil {
				t.Fatal(err)
			}
			body, err := io.ReadAll(res.Body)
			res.Body.Close()
			if err != nil || res.StatusCode != http.StatusOK || strings.Contains(string(body), "secret_") {
				t.Errorf("%s = %d, %v, want 200 without the other name", path, res.StatusCode, err)
			}
		}

		// A gateway begins every read with this call, whichever names it concerns.
		for _, caller := range []*http.Client{outsider, insider} {
			_, err := dmtv1connect.NewFederationClient(caller, admin.baseURL).Begin(t.Context(), &dmtv1.BeginRequest{Read: "stale"})
			if err != nil {
				t.Errorf("Begin = %v, want nil", err)
			}
		}
	})
}
