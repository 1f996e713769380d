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
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// TestSalvage_ExactCountsAfterARollback resets one of three real processes to an old copy of its
// directory while another is down. The two then form a quorum without writes that only the third
// has. Producers keep running, have unresolved batches when all members are killed, and make the
// cluster raise an alarm. A salvage from the third member, itself killed and repeated, must clear
// the alarm and leave every value stored once.
func TestSalvage_ExactCountsAfterARollback(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	seed := testenv.Seed(t)
	members := newProcesses(t, 3)
	for _, m := range members {
		m.args = slices.DeleteFunc(m.args, func(arg string) bool { // keep the default, long logs for the salvage
			return slices.Contains([]string{"--snapshot-entries", "8", "--trailing-logs", "2", "--snapshot-interval", "50ms", "--hold-log=0"}, arg)
		})
		m.start(t)
	}
	complete, rolledBack, away := members[0], members[1], members[2]
	expectedData := newLedger(seed)
	writers := startProducers(t, expectedData, members, 0, testenv.Rounds(10, 50))
	writers.await(t, durabilityAcks)
	rolledBack.kill(t)
	older := filepath.Join(t.TempDir(), "older")
	if err := os.CopyFS(older, os.DirFS(rolledBack.dir)); err != nil {
		t.Fatal(err)
	}
	rolledBack.start(t)
	writers.await(t, durabilityAcks)
	away.kill(t)
	writers.await(t, 450) // more than the deduplication window of each producer
	complete.kill(t)
	rolledBack.kill(t)

	rolledBack.args[slices.Index(rolledBack.args, "--dir")+1] = older
	rolledBack.dir = older
	rolledBack.start(t)
	away.start(t)
	writers.await(t, durabilityAcks)
	c, err := client.New([]string{rolledBack.addr, away.addr}, client.Options{})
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
		return exec.Command("dmt", "salvage", complete.dir, "--addr", rolledBack.addr+","+away.addr, "--yes")
	}
	first := salvage()
	if err := first.Start(); err != nil {
		t.Fatal(err)
	}
	for range 5 { // wait until the salvage is partly done
		if err := await("the salvage to change the alarm", changed(raised)); err != nil {
			t.Error(err)
		}
		if raised, err = alarm(); raised == "" && err == nil {
			break // the salvage has finished
		}
	}
	_ = first.Process.Kill() // it may have exited already
	t.Logf("the first salvage: %v", first.Wait())
	out, err := salvage().CombinedOutput()
	if err != nil {
		t.Fatalf("salvage: %v\n%s", err, out)
	}
	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	t.Log(strings.Join(lines[max(0, len(lines)-3):], "\n"))
	writers.await(t, durabilityAcks)
	writers.stop(t)
	for _, m := range []*process{rolledBack, away} {
		if err := expectedData.compare(t.Context(), m.addr); err != nil {
			t.Errorf("member %s: %v", m.id, err)
		}
	}
	if left, err := alarm(); left != "" || err != nil {
		t.Errorf("alarm after the salvage: %q, %v", left, err)
	}
	t.Logf("%d values in %d buckets", expectedData.values, len(expectedData.sketches))
}

// otlpBegin is the key for the script's start time, to which the seconds of "otlp" are relative.
type otlpBegin struct{}

// scriptOTLP implements "otlp METRIC delta|cumulative FROM TO COUNT". Node web-1 exports a
// histogram of COUNT values between 1 and 2, measured from second FROM to second TO.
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
