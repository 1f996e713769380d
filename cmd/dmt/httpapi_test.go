package main

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

const (
	httpAPI    = "../../docs/http-api.md"
	otherCalls = "testdata/httpapi.md" // the calls that the page leaves to the schema
)

// localCluster runs "dmt local" for a test and returns the addresses of its members.
func localCluster(t *testing.T, flags ...string) []string {
	t.Helper()
	addrs, stop, err := startCluster(t.TempDir(), flags...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
	return strings.Split(addrs, ",")
}

// bulkCluster is like localCluster for tests that load many rows, and returns a value for --addr.
// Every member stores all rows, so only the full test run uses three members.
func bulkCluster(t *testing.T) string {
	t.Helper()
	return strings.Join(localCluster(t, "--members", strconv.Itoa(testenv.Rounds(1, 3))), ",")
}

// Runs every command in docs/http-api.md and otherCalls in order, and compares its output with the page, where "…"
// matches anything. As the page explains, a first call may be reported as a duplicate.
func TestHTTPAPI_DocumentedCommandsWork(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	if help, err := exec.Command("curl", "--help", "http").Output(); err != nil || !strings.Contains(string(help), "--json") {
		t.Skip("needs curl with --json")
	}
	members, dir := localCluster(t), t.TempDir()
	called := make(map[string]bool)
	for _, b := range append(blocksOf(t, httpAPI), blocksOf(t, otherCalls)...) {
		if b.language != "console" {
			continue
		}
		for _, s := range b.sessions() {
			cmd := exec.CommandContext(t.Context(), "bash", "-c", onCluster(s.command, members))
			cmd.Dir = dir
			out, err := cmd.Output()
			if err != nil {
				t.Errorf("$ %s: %v", s.command, err)
			}
			const first, again = `"duplicate":false`, `"duplicate":true`
			rest, want := string(out), strings.Join(s.want, "\n")
			if strings.Contains(want, first) {
				rest = strings.ReplaceAll(rest, again, first)
			}
			for _, part := range strings.Split(want, "…") {
				at := strings.Index(rest, strings.TrimSpace(part))
				if at < 0 {
					t.Errorf("$ %s\nprints %.2000s\nwithout %s", s.command, out, part)
					break
				}
				rest = rest[at+len(strings.TrimSpace(part)):]
			}
			for _, word := range strings.FieldsFunc(s.command, func(r rune) bool { return r == '/' || r == ' ' || r == ')' }) {
				called[word] = true
			}
		}
	}
	methods := dmtv1.File_dmt_v1_tracker_proto.Services().ByName("Tracker").Methods()
	for i := range methods.Len() {
		if name := string(methods.Get(i).Name()); !called[name] {
			t.Errorf("neither %s nor %s has a command for %s", httpAPI, otherCalls, name)
		}
	}
}

// The page's Python and JavaScript clients count each value once, even though one of their members
// drops every response. They return NaN for a new metric and for an empty result, but fail for an
// invalid name.
func TestHTTPAPI_TrackersCountOnce(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	members := localCluster(t)
	var lost atomic.Int64
	lossy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: members[0]})
	lossy.ModifyResponse = func(*http.Response) error { return errors.New("lost") }
	lossy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) {
		lost.Add(1)
		panic(http.ErrAbortHandler) // closes the connection without a response
	}
	srv := httptest.NewServer(lossy)
	t.Cleanup(srv.Close)
	proxy := strings.TrimPrefix(srv.URL, "http://")

	empty := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"results":[]}`) }))
	t.Cleanup(empty.Close)

	const want = "nan nan\nrejected\n3 of 5"
	f := func(language, file, use string, run ...string) {
		t.Run(language, func(t *testing.T) {
			if _, err := exec.LookPath(run[0]); err != nil {
				t.Skip(err)
			}
			for _, b := range blocksOf(t, httpAPI) {
				if b.language != language {
					continue
				}
				path := filepath.Join(t.TempDir(), file)
				use = strings.NewReplacer("METRIC", "of_"+language, "LOSSY", proxy, "MEMBER", members[1], "EMPTY", empty.Listener.Addr().String()).Replace(use)
				writeFile(t, path, strings.Join(b.lines, "\n")+"\n"+use)
				before := lost.Load()
				out, err := exec.CommandContext(t.Context(), run[0], append(run[1:], path)...).CombinedOutput()
				if got := strings.ToLower(strings.TrimSpace(string(out))); err != nil || got != want {
					t.Errorf("%s prints %q, %v, want %q", language, got, err, want)
				}
				if lost.Load() == before {
					t.Error("no response was dropped")
				}
			}
		})
	}
	f("python", "tracker.py", `
t = MedianTracker("METRIC", "LOSSY", "MEMBER")
print(t.estimate_median(), MedianTracker("METRIC", "EMPTY").estimate_median())
try: MedianTracker('a "reason":"unknown_metric"', "MEMBER").estimate_median()
except RuntimeError: print("rejected")
for v in (1, 2, 3, 4.5, 5): t.add_value("n", v)
m = t.estimate_median()
print(f"{m:.0f} of", t.call("Query")["results"][0]["count"])
`, "python3")
	f("js", "tracker.mjs", `
const t = new MedianTracker("METRIC", "LOSSY", "MEMBER");
console.log(await t.estimateMedian(), await new MedianTracker("METRIC", "EMPTY").estimateMedian());
await new MedianTracker('a "reason":"unknown_metric"', "MEMBER").estimateMedian().catch(() => console.log("rejected"));
for (const v of [1, 2, 3, 4.5, 5]) await t.addValue("n", v);
console.log(Math.round(await t.estimateMedian()), "of", (await t.call("Query", {})).results[0].count);
`, "node")
}
