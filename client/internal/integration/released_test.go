package integration

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// sample is an unpacked archive of client/testdata/released/make.sh.
type sample struct {
	dir     string
	written time.Time
	queries string // name of a file with one query per line
	token   string // empty for format version 1
}

// openSample also advances the fake clock to the time at which the sample was written.
func openSample(t *testing.T, release string, version int) sample {
	t.Helper()
	s := sample{dir: unpack(t, release+".tar.gz"), queries: "../../testdata/released/questions.txt"}
	seconds, err := strconv.ParseInt(readText(t, s.path("time")), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	s.written = time.Unix(seconds, 0)
	if version >= 2 {
		s.queries, s.token = s.path("queries"), readText(t, s.path("token"))
	}
	time.Sleep(time.Until(s.written))
	return s
}

func (s sample) path(name string) string { return filepath.Join(s.dir, name) }

// post sends JSON with the sample's token, and returns the status and body of the response.
func (s sample) post(t *testing.T, url, body string) (int, []byte) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	if s.token != "" {
		req.Header.Set("Authorization", "Bearer "+s.token)
	}
	res, err := inMemoryHTTP().Do(req)
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(res.Body)
	if err := errors.Join(err, res.Body.Close()); err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, text
}

func (s sample) checkCount(t *testing.T, addr string, metric window.Metric, want uint64) {
	t.Helper()
	c, err := client.New([]string{addr}, client.Options{Token: s.token, HTTPClient: inMemoryHTTP()})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close(t.Context())
	if a, err := c.Query(t.Context(), window.Query{Metric: metric}); err != nil || a.Count() != want {
		t.Errorf("Query(%s) = %+v, %v, want %d values", metric, a, err, want)
	}
}

// checkVersion2 checks that a token is still required, and that the OTLP stream continues
// from its checkpoint. A forgotten stream would count its first point again.
func (s sample) checkVersion2(t *testing.T, addr string) {
	t.Helper()
	url, point := "http://"+addr+"/v1/metrics", readText(t, s.path("next-point.json"))
	if status, body := (sample{}).post(t, url, point); status != http.StatusUnauthorized {
		t.Errorf("export without a token = %d %s, want 401", status, body)
	}
	if status, body := s.post(t, url, point); status != http.StatusOK {
		t.Errorf("export = %d %s, want 200", status, body)
	}
	s.checkCount(t, addr, "stream", 20)
}

// checkVersion4 checks that the next point confirms the jump that the release has held.
func (s sample) checkVersion4(t *testing.T, addr string) {
	t.Helper()
	s.checkCount(t, addr, "jump", 100)
	if status, body := s.post(t, "http://"+addr+"/v1/metrics", readText(t, s.path("after-jump.json"))); status != http.StatusOK {
		t.Errorf("export = %d %s, want 200", status, body)
	}
	s.checkCount(t, addr, "jump", 90_200)
}

// checkVersion7 checks that the waiting scrape and the held jump count without a further point, and that the erased
// label set counts from zero.
func (s sample) checkVersion7(t *testing.T, killed string) {
	t.Helper()
	if _, err := raftfsm.Restore(t.Context(), s.path("backup.db"), s.path("silent"), raftfsm.RestoreOptions{}); err != nil {
		t.Fatal(err)
	}
	silent := serveAt(t, s.path("silent"), s.written)

	time.Sleep(5 * time.Minute)
	for _, addr := range []string{killed, silent} {
		s.checkCount(t, addr, "waiting", 8)

		body := `{"metric":"size{kind=\"erased\"}","node":"erased","values":[5]}`
		if status, response := s.post(t, "http://"+addr+"/dmt.v1.Tracker/AddValues", body); status != http.StatusOK {
			t.Errorf("AddValues = %d %s, want 200", status, response)
		}
		s.checkCount(t, addr, `size{kind="erased"}`, 1)
	}
	s.checkCount(t, silent, "jump", 90_100)
}

func (s sample) checkRetentionRules(t *testing.T, addr string, wantRules ...client.RetentionRule) {
	t.Helper()
	c, err := client.New([]string{addr}, client.Options{Token: s.token, HTTPClient: inMemoryHTTP()})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close(t.Context())

	if got, err := c.RetentionRules(t.Context(), nil); err != nil || !slices.Equal(got.Rules, wantRules) {
		t.Errorf("RetentionRules = %+v, %v, want %+v", got.Rules, err, wantRules)
	}
}

func (s sample) checkBackupHasArchive(t *testing.T) {
	t.Helper()
	db, err := storage.OpenReadOnly(s.path("backup.db"))
	if err != nil {
		t.Fatal(err)
	}
	if stats := db.Stats(); stats.ArchivedMetrics+stats.ArchivedNodes == 0 {
		t.Error("nothing is archived, want label sets or nodes")
	}
	if err := db.Close(); err != nil {
		t.Error(err)
	}
}

func readText(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(text))
}

// The files of each release can be opened and give the same results as in that release. The
// archives are named by commit: f6bf85f is version 0.1.0, 0ed33a2 is 0.2.0, b4e226e5 is 0.3.0,
// 11b410ee is 0.4.0, 6a93ed0d is 0.6.0, 1218fc4c is 0.10.2, and edfd3f51 is 0.11.0. The files of 0.5.0 were
// written shortly before that release, and those of bf724f9e before 0.11.0.
func TestReleased_OpensWhole(t *testing.T) {
	t.Parallel()
	versions := map[string]int{
		"f6bf85f": 1, "0ed33a2": 2, "b4e226e5": 3, "11b410ee": 4, "0.5.0": 5, "6a93ed0d": 6, "1218fc4c": 6, "bf724f9e": 7, "edfd3f51": 7,
	}
	for release, version := range versions {
		t.Run(release, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := openSample(t, release, version)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()

				// The member was killed, so its last acknowledged write is only in the log.
				killed := serveAt(t, s.path("member"), s.written)
				s.checkAnswers(t, killed, "member.answers")

				spooled, err := client.New([]string{killed}, client.Options{Spool: s.path("spool"), Token: s.token, HTTPClient: inMemoryHTTP()})
				if err != nil {
					t.Fatal(err)
				}
				if err := spooled.Close(ctx); err != nil {
					t.Errorf("send the spool: %v", err)
				}
				s.checkCount(t, killed, "spooled", 3)

				if _, err := raftfsm.Restore(ctx, s.path("backup.db"), s.path("restored"), raftfsm.RestoreOptions{}); err != nil {
					t.Fatal(err)
				}
				restored := serveAt(t, s.path("restored"), s.written)
				s.checkAnswers(t, restored, "backup.answers")

				if version >= 2 {
					s.checkVersion2(t, killed)
					s.checkVersion2(t, restored)
				}
				if version >= 4 {
					s.checkVersion4(t, killed)
					s.checkVersion4(t, restored)
				}
				if version >= 5 {
					flushed := client.RetentionRule{Pattern: "agin?", MaxAge: "7d"} //nolint:misspell // a pattern in the stored sample
					logged := client.RetentionRule{Pattern: "late", MaxAge: "30d"}
					s.checkRetentionRules(t, killed, flushed, logged)
					s.checkRetentionRules(t, restored, flushed)
					s.checkBackupHasArchive(t)
				}
				if version >= 7 {
					s.checkVersion7(t, killed)
				}
			})
		})
	}
}

// Version 0.1.0 wrote this directory. The member was stopped after it had a Raft configuration but
// before the cluster had an ID.
func TestReleased_UnformedMemberStarts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		addr := serveAt(t, filepath.Join(unpack(t, "f6bf85f-unformed.tar.gz"), "member"), time.Now())
		c := clientAt(t, addr)
		if n, err := c.AddValues(t.Context(), "m", "n", []int64{1, 2}, nil, ""); err != nil || n != 2 {
			t.Errorf("AddValues = %d, %v", n, err)
		}
	})
}

// serveAt starts a member on dir, with a clock that starts at now.
func serveAt(t *testing.T, dir string, now time.Time) (addr string) {
	t.Helper()
	began := time.Now()
	l, err := memnet.Shared.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s, err := server.Start(t.Context(), server.Options{Listener: l, Dial: memnet.Shared.Dial, Raft: raftfsm.Options{
		Dir: dir, MinFreeDisk: -1, Now: func() time.Time { return now.Add(time.Since(began)) },
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if err := s.Shutdown(ctx); err != nil {
			t.Error(err)
		}
	})
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if err := s.WaitReady(ctx); err != nil {
		t.Fatalf("%s: %v", dir, err)
	}
	return s.Addr()
}

// changedEstimates lists the only numbers that differ from those of a release: the median in
// a bin of scale 3, which is now interpolated, and its error bound.
var changedEstimates = strings.NewReplacer("5.901765590473947", "5.907350396359329", "0.04329461749938961", "0.04428188102768053")

// checkAnswers repeats all queries. A result may have gained fields since the release.
func (s sample) checkAnswers(t *testing.T, addr, file string) {
	t.Helper()
	queried, wanted := strings.Split(readText(t, s.queries), "\n"), strings.Split(readText(t, s.path(file)), "\n")
	if len(queried) != len(wanted) {
		t.Fatalf("%d queries but %d results", len(queried), len(wanted))
	}
	for i, question := range queried {
		_, body := s.post(t, "http://"+addr+"/dmt.v1.Tracker/Query", question)
		got, want := decodeResults(t, body), decodeResults(t, []byte(changedEstimates.Replace(wanted[i])))
		if !isSuperset(got, want) {
			t.Errorf("%s\nreturns %v\nwant %v", question, got, want)
		}
	}
}

// decodeResults returns the error code and the results of a JSON response.
func decodeResults(t *testing.T, response []byte) []any {
	t.Helper()
	var a struct {
		Code    any
		Results any
	}
	d := json.NewDecoder(bytes.NewReader(response))
	d.UseNumber()
	if err := d.Decode(&a); err != nil {
		t.Fatalf("%s: %v", response, err)
	}
	return []any{a.Code, a.Results}
}

func isSuperset(got, want any) bool {
	switch want := want.(type) {
	case map[string]any:
		got, ok := got.(map[string]any)
		for name, w := range want {
			ok = ok && isSuperset(got[name], w)
		}
		return ok
	case []any:
		got, ok := got.([]any)
		return ok && slices.EqualFunc(got, want, isSuperset)
	}
	return reflect.DeepEqual(got, want)
}

func unpack(t *testing.T, name string) string {
	t.Helper()
	return testenv.Unpack(t, filepath.Join("../../testdata/released", name))
}
