package main

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/testenv"
)

// TestSalvage_ExactCountsAfterARollback sets one of three real processes back to an old
// copy of its directory while another was away, so that the two forget what only the third
// one still knows. Producers go on all the time, and have batches in doubt when everything
// is killed. They make the cluster raise an alarm; a salvage of the third one, which is
// killed itself and run again, ends it; and every value is there once.
func TestSalvage_ExactCountsAfterARollback(t *testing.T) {
	t.Parallel()
	seed := testenv.Seed(t)
	members := newProcesses(t, 3)
	for _, m := range members {
		m.args = slices.DeleteFunc(m.args, func(arg string) bool { // logs that reach back
			return slices.Contains([]string{"--snapshot-entries", "8", "--trailing-logs", "2", "--snapshot-interval", "50ms", "--hold-log=0"}, arg)
		})
		m.start(t)
	}
	knows, back, away := members[0], members[1], members[2]
	books := newLedger(seed)
	pressure := startProducers(t, books, members, 0)
	pressure.await(t, durabilityAcks)
	back.kill(t)
	older := filepath.Join(t.TempDir(), "older")
	if err := os.CopyFS(older, os.DirFS(back.dir)); err != nil {
		t.Fatal(err)
	}
	back.start(t)
	pressure.await(t, durabilityAcks)
	away.kill(t)
	pressure.await(t, 450) // more than the deduplication window of each producer
	knows.kill(t)
	back.kill(t)

	back.args[slices.Index(back.args, "--dir")+1] = older
	back.dir = older
	back.start(t)
	away.start(t)
	pressure.await(t, durabilityAcks)
	c, err := client.New([]string{back.addr, away.addr}, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close(t.Context())
	alarm := func() (string, error) {
		st, err := c.Status(t.Context())
		if err != nil {
			return "", err
		}
		for _, a := range st.AlarmDetails {
			if a.Alarm == "acknowledged_missing" {
				return a.Text, nil
			}
		}
		return "", nil
	}
	changed := func(from string) func() error {
		return func() error {
			now, err := alarm()
			if err == nil && now == from {
				err = fmt.Errorf("it is %q", now)
			}
			return err
		}
	}
	if err := await("an alarm", changed("")); err != nil {
		t.Error(err)
	}
	raised, err := alarm()
	t.Logf("alarm: %s, %v", raised, err)

	salvage := func() *exec.Cmd {
		return exec.Command("dmt", "salvage", knows.dir, "--addr", back.addr+","+away.addr, "--yes")
	}
	first := salvage()
	if err := first.Start(); err != nil {
		t.Fatal(err)
	}
	for range 5 { // until it is in the middle
		if err := await("the salvage to change the alarm", changed(raised)); err != nil {
			t.Error(err)
		}
		if raised, err = alarm(); raised == "" && err == nil {
			break // the salvage has finished
		}
	}
	_ = first.Process.Kill() // it may have ended
	t.Logf("the first salvage: %v", first.Wait())
	out, err := salvage().CombinedOutput()
	if err != nil {
		t.Fatalf("salvage: %v\n%s", err, out)
	}
	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	t.Log(strings.Join(lines[max(0, len(lines)-3):], "\n"))
	pressure.await(t, durabilityAcks)
	pressure.stop(t)
	for _, m := range []*process{back, away} {
		if err := books.compare(t.Context(), m.addr); err != nil {
			t.Errorf("member %s: %v", m.id, err)
		}
	}
	if left, err := alarm(); left != "" || err != nil {
		t.Errorf("alarm after the salvage: %q, %v", left, err)
	}
	t.Logf("%d values in %d buckets", books.values, len(books.sketches))
}

// otlpBegin is the key of a script's second 0 for "otlp".
type otlpBegin struct{}

// scriptOTLP implements "otlp METRIC delta|cumulative FROM TO COUNT": node web-1 exports a
// histogram of that many values from 1 to 2, measured between two seconds.
func scriptOTLP(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) != 5 {
		ts.Fatalf("usage: otlp METRIC delta|cumulative FROM TO COUNT")
	}
	at := func(seconds string) int64 {
		n, err := strconv.Atoi(seconds)
		ts.Check(err)
		return ts.Value(otlpBegin{}).(time.Time).Add(time.Duration(n) * time.Second).UnixNano()
	}
	body := fmt.Sprintf(`{"resourceMetrics": [{
		"resource": {"attributes": [{"key": "host.name", "value": {"stringValue": "web-1"}}]},
		"scopeMetrics": [{"metrics": [{"name": %q, "exponentialHistogram": {
			"aggregationTemporality": %d,
			"dataPoints": [{"startTimeUnixNano": "%d", "timeUnixNano": "%d", "count": %[5]q, "scale": 3, "positive": {"offset": 0, "bucketCounts": [%[5]q]}}]
		}}]}]
	}]}`, args[0], map[string]int{"delta": 1, "cumulative": 2}[args[1]], at(args[2]), at(args[3]), args[4])
	res, err := http.Post("http://"+ts.Getenv("DMT_ADDR")+"/v1/metrics", "application/json", strings.NewReader(body))
	ts.Check(err)
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		ts.Fatalf("%s", res.Status)
	}
}
