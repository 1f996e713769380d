package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// historyUser loads files into one name, and knows which of their rows the cluster must have.
type historyUser struct {
	*historyCluster
	name string

	stored   map[fileRow]int  // how often each row must be stored
	possible map[fileRow]bool // other rows that may be stored once, as after a kill
}

// newUser returns a user whose name has no values yet.
func (c *historyCluster) newUser() *historyUser {
	c.names++
	name := fmt.Sprintf("history%d_seconds", c.names)
	return &historyUser{historyCluster: c, name: name, stored: map[fileRow]int{}, possible: map[fileRow]bool{}}
}

// expect records that each row is stored from now on. A row that is stored already must not count again.
func (u *historyUser) expect(rows fileRows) {
	for _, m := range rows {
		u.stored[m] = max(1, u.stored[m])
		delete(u.possible, m)
	}
}

// expectTwice records that the next command counts stored rows once more.
func (u *historyUser) expectTwice(rows fileRows) {
	for _, m := range rows {
		u.stored[m] = 2
	}
}

// allow records that each row may be stored from now on, but at most once.
func (u *historyUser) allow(rows fileRows) {
	for _, m := range rows {
		if u.stored[m] == 0 {
			u.possible[m] = true
		}
	}
}

// missing returns the rows that the cluster is not known to have.
func (u *historyUser) missing(rows fileRows) fileRows {
	return rows.where(func(m fileRow) bool { return u.stored[m] == 0 })
}

func (u *historyUser) metricOf(m fileRow) string {
	if m.route == "" {
		return u.name
	}
	return fmt.Sprintf("%s{route=%q}", u.name, m.route)
}

// compare fails the test unless the cluster has the expected values. It returns how many of the possible ones it lacks.
func (u *historyUser) compare() (absent int) {
	u.t.Helper()
	type bucket struct {
		route, node  string
		start, width int64
	}
	type bin struct {
		bucket
		value int64
	}
	type counts struct{ got, want, possible int }

	bins, buckets := map[bin]counts{}, map[bucket]bool{}
	for part, err := range u.client.Sketches(u.t.Context(), window.Query{Metric: window.Metric(u.name + "{*}")}) {
		if cli.ExitCode(err) == cli.ExitNoData {
			break
		}
		u.must(err)

		for _, s := range part {
			b := bucket{node: s.Node, start: s.Start.Unix(), width: int64(s.Width / time.Second)}
			for _, label := range s.Metric.Labels() {
				b.route += label.Value
			}
			buckets[b] = true

			for stored := range s.Sketch.Bins() {
				bins[bin{b, int64(math.Round(stored.Lower.Float64()))}] = counts{got: int(stored.Count)}
			}
		}
	}

	// A row belongs to the stored bucket that has its time, or else to a bucket of its own second.
	tiers := window.StandardTiers()
	add := func(m fileRow, want, possible int) {
		key := bin{bucket{m.route, m.node, m.time, 1}, m.value}
		for _, tier := range tiers {
			if b := (bucket{m.route, m.node, tier.Width.Floor(m.time), int64(tier.Width)}); buckets[b] {
				key.bucket = b
				break
			}
		}
		n := bins[key]
		bins[key] = counts{n.got, n.want + want, n.possible + possible}
	}
	for m, count := range u.stored {
		add(m, count, 0)
	}
	for m := range u.possible {
		add(m, 0, 1)
	}

	var faults []string
	surplus, lost := 0, 0
	for key, n := range bins {
		absent += n.want + n.possible - n.got
		surplus += max(0, n.got-n.want-n.possible)
		lost += max(0, n.want-n.got)
		if n.got < n.want || n.got > n.want+n.possible {
			faults = append(faults, fmt.Sprintf("%s + %d s, node %s, route %q: the value %d is stored %d times, want %d to %d",
				window.FormatTime(key.start), key.width, key.node, key.route, key.value, n.got, n.want, n.want+n.possible))
		}
	}
	if len(faults) > 0 {
		slices.Sort(faults)
		u.t.Fatalf("%s has %d values too many, and lacks %d:\n%s", u.name, surplus, lost, strings.Join(faults[:min(10, len(faults))], "\n"))
	}
	return absent
}

// delete removes all values of the name in the buckets from the first of the rows to the last.
func (u *historyUser) delete(rows fileRows) window.Span { return u.deleteOnly(rows, "", "*") }

// deleteOnly is like delete for one node, or all if node is empty. The route "*" selects all label sets, and the
// empty route the one without labels. It returns the window, which the cluster has widened to whole buckets.
func (u *historyUser) deleteOnly(rows fileRows, node, route string) window.Span {
	u.t.Helper()
	d := client.Deletion{
		Metric: u.name + "{*}", Nodes: strings.Fields(node), Span: window.Span{From: rows.firstTime(), To: rows.lastTime() + 1},
		Outward: true, AllowCoarsening: true,
	}
	if route != "*" {
		d.Metric = string(window.Metric(u.metricOf(fileRow{route: route})).Only())
	}
	deleted, err := u.client.Delete(u.t.Context(), d)
	u.must(err)

	span := window.Between(deleted.From, deleted.To)
	u.t.Logf("deleted %d values of %s on %q in %v", deleted.Values, d.Metric, d.Nodes, span)

	isSelected := func(m fileRow) bool {
		return span.Contains(m.time) && (node == "" || node == m.node) && (route == "*" || route == m.route)
	}
	maps.DeleteFunc(u.stored, func(m fileRow, _ int) bool { return isSelected(m) })
	maps.DeleteFunc(u.possible, func(m fileRow, _ bool) bool { return isSelected(m) })
	return span
}

// send stores rows without "dmt load", as a live sender or an import does.
func (u *historyUser) send(rows fileRows) {
	u.sendAs([16]byte(binary.BigEndian.AppendUint64(make([]byte, 8), u.random.Uint64())), rows)
}

func (u *historyUser) sendAs(producer [16]byte, rows fileRows) {
	ctx := u.t.Context()
	load, err := u.client.Load(ctx, producer, client.LoadOptions{Timeout: testTimeout})
	u.must(err)
	for _, m := range rows {
		u.must(load.AddInt(ctx, u.metricOf(m), m.node, time.Unix(m.time, 0), m.value))
	}
	u.must(load.Finish(ctx))

	u.expect(rows)
	u.compare()
}

func (u *historyUser) oldContentID(rows fileRows) [16]byte {
	b := []byte("dmt load\x00" + u.name + "\x00")
	for _, m := range rows {
		b = binary.LittleEndian.AppendUint64(append(b, m.node+"\x00"...), uint64(m.time))
		b = binary.LittleEndian.AppendUint64(append(b, 1), uint64(m.value))
	}
	sum := sha256.Sum256(b)
	return [16]byte(sum[:])
}

// deriveOldID returns the ID of a marker of 0.11.0. The empty kind stands for id itself.
func deriveOldID(kind string, id [16]byte) [16]byte {
	if kind == "" {
		return id
	}
	sum := sha256.Sum256(append([]byte("dmt load "+kind+"\x00"), id[:]...))
	return [16]byte(sum[:])
}

// markAsOldRelease registers a marker of each kind.
func (u *historyUser) markAsOldRelease(id [16]byte, kinds ...string) {
	status, err := u.client.WriteStatus(u.t.Context())
	u.must(err)

	tracker := dmtv1connect.NewTrackerClient(http.DefaultClient, "http://"+u.addrs[0])
	for _, kind := range kinds {
		marker := &dmtv1.Batch{Producer: new(deriveOldID(kind, id))[:], Seq: 1, SeenMs: status.Clock.UnixMilli(), ClusterId: status.ClusterID}
		_, err := tracker.Ingest(u.t.Context(), &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{marker}})
		u.must(err)
	}
}

// loadWithOldRelease leaves the values and markers of "dmt load" of 0.11.0, for rows without labels. That release has
// loaded rows[:start] before, and is killed after rows[:end] unless those are all. A kill must follow a whole batch.
func (u *historyUser) loadWithOldRelease(rows fileRows, start, end int) {
	u.t.Logf("0.11.0 loads rows %d to %d of %d", start, end, len(rows))
	content := func(count int) [16]byte { return u.oldContentID(rows[:count]) }
	markDone := func(count int) {
		u.markAsOldRelease(deriveOldID("done", content(count)), "tracked", "")
	}

	producer := content(len(rows))
	if start > 0 {
		producer = deriveOldID("rest", producer)
		markDone(start)
	}
	const blockRows = 800
	if len(rows) > blockRows {
		u.markAsOldRelease(content((len(rows)-1)/blockRows*blockRows), "block")
	}
	u.markAsOldRelease(producer, "tracked")

	u.sendAs(producer, rows[start:end])
	if start > 0 && end == len(rows) {
		markDone(end)
	}
}

// loadCommand is a "dmt load" that a history may run several times.
type loadCommand struct {
	u     *historyUser
	args  []string
	stdin string
	rows  fileRows // the valid rows of its files
}

// load returns the command that loads a new file with the rows.
func (u *historyUser) load(rows fileRows, flags ...string) loadCommand {
	return u.loadFiles([]fileRows{rows}, flags...)
}

func (u *historyUser) loadFiles(files []fileRows, flags ...string) loadCommand {
	c := loadCommand{u: u, args: []string{"--metric", u.name}, rows: slices.Concat(files...)}
	for _, rows := range files {
		c.args = append(c.args, u.writeFile(rows.csv()))
	}
	if c.rows[0].route != "" {
		c = c.with("--label-column", "route")
	}
	return c.with(flags...)
}

// loadText returns the command that loads a new file with the text, which the flags turn into the rows.
func (u *historyUser) loadText(text string, rows fileRows, flags ...string) loadCommand {
	return loadCommand{u: u, args: []string{"--metric", u.name, u.writeFile(text)}, rows: rows}.with(flags...)
}

// loadTail returns the command "tail LOG | dmt load - --only-new", for rows of requests.
func (u *historyUser) loadTail(rows fileRows, flags ...string) loadCommand {
	_, lines, _ := strings.Cut(rows.csv(), "\n")
	args := []string{"--metric", u.name, "-", "--only-new", "--time-column=1", "--node-column=2", "--value-column=4"}
	return loadCommand{u: u, args: args, stdin: lines, rows: rows}.with(flags...)
}

// loadSketches returns the command that loads a file in the format of "dmt export", which has the rows as sketches.
func (u *historyUser) loadSketches(file string, rows fileRows) loadCommand {
	return loadCommand{u: u, args: []string{file}, rows: rows}
}

func (u *historyUser) writeFile(text string) (name string) {
	u.files++
	name = filepath.Join(u.dir, fmt.Sprintf("%d.csv", u.files))
	u.must(os.WriteFile(name, []byte(text), 0o600))
	return name
}

// file returns the name of the command's first file.
func (c loadCommand) file() string { return c.args[2] }

func (c loadCommand) with(flags ...string) loadCommand {
	c.args = slices.Concat(c.args, flags)
	return c
}

// succeeds runs the command. It must exit with 0, and each of its rows must then be stored once.
func (c loadCommand) succeeds() loadOutcome {
	c.u.t.Helper()
	return c.stores(c.rows, cli.ExitOK)
}

// stores runs the command. It must exit with one of the codes, and add just those of the rows that are missing.
func (c loadCommand) stores(rows fileRows, codes ...int) loadOutcome {
	c.u.t.Helper()
	return c.run().stored(rows, codes...)
}

// isRefused runs the command. It must fail, store nothing, and name a next step.
func (c loadCommand) isRefused() {
	c.u.t.Helper()
	c.stores(nil, cli.ExitFailure).says("--only-new", "--allow-overlap", "docs/load.md")
}

// storesNothing runs a command whose rows are all stored. It may skip them or be refused.
func (c loadCommand) storesNothing() {
	c.u.t.Helper()
	c.stores(nil, cli.ExitOK, cli.ExitFailure)
}

// tries runs a command whose outcome depends on where another one was interrupted. See loadOutcome.isComplete.
func (c loadCommand) tries() (isComplete bool) {
	c.u.t.Helper()
	return c.run().isComplete()
}

func (c loadCommand) run() loadOutcome { return c.runAt(c.u.t.Context(), c.u.addrs) }

// runAt runs the command until it ends, or until ctx does.
func (c loadCommand) runAt(ctx context.Context, addrs []string) loadOutcome {
	args := slices.Concat([]string{"load"}, c.args, []string{"--json", "--addr", strings.Join(addrs, ",")})
	var out, stderr bytes.Buffer
	o := loadOutcome{loadCommand: c}

	if c.u.processes == nil {
		o.code = run(ctx, args, cli.Streams{In: strings.NewReader(c.stdin), Out: &out, Err: &stderr})
	} else {
		cmd := exec.CommandContext(ctx, "dmt", args...)
		cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(c.stdin), &out, &stderr
		if err := cmd.Run(); err != nil {
			fmt.Fprintln(&stderr, err)
		}
		o.code = cmd.ProcessState.ExitCode()
	}

	_ = json.Unmarshal(out.Bytes(), &o.summary) // a command that fails early has no summary
	o.stderr = stderr.String()

	text := fmt.Sprintf("dmt load %s, with %d rows, exits with %d\n%s%s", strings.Join(c.args, " "), len(c.rows), o.code, &stderr, &out)
	c.u.t.Log(strings.ReplaceAll(text, c.u.dir+string(filepath.Separator), ""))
	return o
}

// runWith runs the command through proxies, and calls event at a step while that request waits. Step 2n is just before
// the cluster receives request n, and step 2n+1 just before the command receives the response. If event returns true,
// the command is killed. isReached is false if the command has fewer steps.
//
// The event runs on the caller's goroutine.
func (c loadCommand) runWith(step int, event func() (kill bool)) (o loadOutcome, isReached bool) {
	ctx, kill := context.WithCancel(c.u.t.Context())
	defer kill()

	var requests atomic.Int64
	reached, resume := make(chan struct{}), make(chan struct{})
	survives := func(at int) bool {
		if at == step {
			close(reached)
			select {
			case <-resume:
			case <-ctx.Done():
			}
		}
		return ctx.Err() == nil
	}

	var addrs []string
	for _, addr := range c.u.addrs {
		forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addr})
		forward.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
		forward.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }

		proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			// Requests for the cluster's settings are not steps.
			before := math.MinInt
			if method := path.Base(r.URL.Path); !strings.Contains(method, "Status") && !strings.Contains(method, "Retention") {
				before = 2 * int(requests.Add(1)-1)
			}

			// A request that has left the command takes effect, even if the command is killed meanwhile.
			response := httptest.NewRecorder()
			if survives(before) {
				forward.ServeHTTP(response, r.WithContext(c.u.t.Context()))
			}
			if !survives(before + 1) {
				// A command in this process would retry a broken connection while it cleans up.
				w.Header().Set("Content-Type", "application/json")
				w.WriteHeader(http.StatusBadRequest)
				_, _ = io.WriteString(w, `{"code":"failed_precondition","message":"killed"}`)
				return
			}

			maps.Copy(w.Header(), response.Header())
			w.WriteHeader(response.Code)
			_, _ = response.Body.WriteTo(w)
		}))
		defer proxy.Close()
		addrs = append(addrs, proxy.Listener.Addr().String())
	}

	var command sync.WaitGroup
	defer command.Wait()
	defer kill() // in case the event fails the test

	ended := make(chan struct{})
	command.Go(func() {
		o = c.runAt(ctx, addrs)
		close(ended)
	})

	select {
	case <-reached:
		c.u.t.Logf("a command of %s has reached step %d", c.u.name, step)
		if event() {
			kill()
		}
		close(resume)
		<-ended
		return o, true
	case <-ended:
		return o, false
	}
}

// killAt kills the command at a step. A command with fewer steps must succeed, and isKilled is then false.
func (c loadCommand) killAt(step int) (isKilled bool) {
	c.u.t.Helper()
	o, isKilled := c.runWith(step, func() bool { return true })
	if !isKilled {
		o.stored(c.rows, cli.ExitOK)
		return false
	}

	c.u.allow(c.rows)
	c.u.compare()
	return true
}

// anyStep returns a random step. A small load has about 12, so it may end before.
func (c *historyCluster) anyStep() int { return c.random.IntN(20) }

// atEachStep runs a history for the steps 0, 1 and so on, each time with a new name, until its command has no such
// step. Unless the run is full, it takes only one step in quickStride, and the seed decides which.
func (c *historyCluster) atEachStep(quickStride int, history func(u *historyUser, step int) (isReached bool)) {
	stride := testenv.Rounds(quickStride, 1)
	step := c.random.IntN(stride)
	for history(c.newUser(), step) {
		step += stride
	}

	// A load at least reads the ledger, makes its claim, sends a batch and removes the claim.
	if step < 8 {
		c.t.Errorf("the command has only %d steps, so it has bypassed the proxy", step)
	}
}

// loadOutcome is the result of one run of a command.
type loadOutcome struct {
	loadCommand
	code    int
	stderr  string
	summary struct {
		Deleted int `json:"deleted,string"`
	}
}

// stored checks that the command has exited with one of the codes, and has added just those of the rows that were missing.
func (o loadOutcome) stored(rows fileRows, codes ...int) loadOutcome {
	o.u.t.Helper()
	if !slices.Contains(codes, o.code) {
		o.u.t.Fatalf("the last command exits with %d, want one of %d", o.code, codes)
	}

	o.u.expect(rows)
	o.u.compare()
	return o
}

// isComplete checks that no row counts twice, and that the exit code is 1 unless all rows of the command are stored.
func (o loadOutcome) isComplete() bool {
	o.u.t.Helper()
	if o.code == cli.ExitOK {
		o.stored(o.rows, cli.ExitOK)
		return true
	}

	o.u.allow(o.rows)
	o.stored(nil, cli.ExitFailure)
	return false
}

// says checks that stderr has one of the texts.
func (o loadOutcome) says(texts ...string) {
	o.u.t.Helper()
	if !slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(o.stderr, text) }) {
		o.u.t.Fatalf("the last command says none of %q", texts)
	}
}
