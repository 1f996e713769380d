package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

var (
	readScaleFlag = flag.Float64("read-scale", 1.0/32, "in TestReadMemory_DeclaredSizeIsCloseToTheHeap: the size of the reads; 1 is at the limits")
	readKindsFlag = flag.String("read-kinds", "", "regexp of the reads that the tests of their memory make")
	readDrillFlag = flag.Duration("read-drill", 0, "how long TestReadMemory_MembersSurviveLargeReads sends reads")
	releasedFlag  = flag.String("released", "", "in TestReadMemory_RejectsNoReadThatAReleaseAnswers: absolute path of a released dmt")
)

// chosenReads returns the reads that -read-kinds selects.
func (s readSizer) chosenReads() []largeRead {
	kinds := regexp.MustCompile(*readKindsFlag)
	return slices.DeleteFunc(s.reads(), func(r largeRead) bool { return !kinds.MatchString(r.name) })
}

// storeReadData returns the directory of a stopped member that has the values, and has rolled them up.
func storeReadData(t *testing.T, d readData) string {
	dir, member := t.TempDir(), newMeasuredServers(t, 1)[0]
	member.command = memberCommand("dmt", dir)
	member.start(t)
	d.send(t, member.addr)
	member.end(syscall.SIGTERM) // this flushes

	member.start(t)
	member.awaitIdle(t)
	member.end(syscall.SIGTERM)
	return dir
}

func memberCommand(binary, dir string, more ...string) []string {
	return append([]string{binary, "serve", "--dir", dir, "--retention", "forever"}, more...)
}

// TestReadMemory_DeclaredSizeIsCloseToTheHeap draws reads of every kind, for a member and for a gateway. A read that
// declares too little may kill the process, and one that declares too much is rejected without need.
func TestReadMemory_DeclaredSizeIsCloseToTheHeap(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	data := newReadData(*readScaleFlag)

	servers := newMeasuredServers(t, 2)
	member, gateway := servers[0], servers[1]
	member.command = memberCommand("dmt", storeReadData(t, data), "--log-level", "debug")
	gateway.command = []string{"dmt", "gateway", "--cluster", "a=" + member.addr, "--cluster-timeout", "1m", "--log-level", "debug"}
	for _, s := range servers {
		// Frequent collections find the peak. They stop the world, so that no garbage counts as live.
		s.env = []string{"GOGC=15", "GODEBUG=gctrace=1,gcstoptheworld=1", "GOMEMLIMIT=off"}
		s.start(t)
		s.awaitIdle(t)
	}

	reads := readSizer{data, 0.7 + 0.29*rng.Float64()}.chosenReads()
	rng.Shuffle(len(reads), func(i, j int) { reads[i], reads[j] = reads[j], reads[i] })
	if *readKindsFlag == "" {
		reads = reads[:testenv.Rounds(6, 24)] // all kinds would take minutes
	}

	for _, r := range reads {
		compareDeclaredSize(t, r, "", member)
		if r.name != "usage" { // a gateway has none
			compareDeclaredSize(t, r, " at a gateway", gateway, member)
		}
	}
}

// compareDeclaredSize sends a read to the first of the servers, and checks all of them.
func compareDeclaredSize(t *testing.T, r largeRead, where string, servers ...*measuredServer) {
	// Background work may add to the heap, so a mismatch must repeat.
	var mismatch error
	for range 3 {
		var before []heapMark
		for _, s := range servers {
			before = append(before, markHeap(t, s))
		}
		outcome := servers[0].send(t.Context(), r)
		if outcome.err != nil && !outcome.says("too_many") && !outcome.says(`"execution"`) {
			t.Errorf("%s%s: %v", r.name, where, outcome.err)
			return
		}

		mismatch = nil
		text := ""
		for _, mark := range before {
			m := mark.measureSince(t, mark.server == servers[0])
			text += fmt.Sprintf(" %4d of %4d MiB", m.grownMiB, m.largestMiB)
			if m.isUnderstated() || m.isOverstated() && outcome.err == nil {
				mismatch = fmt.Errorf("dmt %s has %+v", mark.server.command[1], m)
			}
		}
		t.Logf("%-48s%s, response of %d MiB, %.150v", r.name+where, text, outcome.sizeBytes>>20, outcome.err)
		if mismatch == nil {
			return
		}
	}
	t.Errorf("%s%s: %v", r.name, where, mismatch)
}

// heapMeasurement compares the growth of a heap with the sizes that the requests of one read have declared.
type heapMeasurement struct{ grownMiB, largestMiB, sumMiB int }

// slackMiB allows for rounding, for buffers of a fixed size, and for the growth between two collections.
const slackMiB = 8

// isUnderstated takes the sum, because a gateway may make its requests at once.
func (m heapMeasurement) isUnderstated() bool { return m.grownMiB > m.sumMiB+m.sumMiB/8+slackMiB }

// isOverstated allows for parts that are declared together, but do not exist at once.
func (m heapMeasurement) isOverstated() bool { return m.largestMiB > 2*(m.grownMiB+slackMiB) }

var (
	liveHeapPattern = regexp.MustCompile(`->(\d+) MB,`)
	declaredPattern = regexp.MustCompile(`declared_bytes=(\d+)`)
)

// heapMark is the state of a server before a read.
type heapMark struct {
	server  *measuredServer
	liveMiB int
	logSize int
}

func markHeap(t *testing.T, s *measuredServer) heapMark {
	collectGarbage(t, s) // this one empties the pools
	logSize := len(s.stderr.String())
	collectGarbage(t, s)

	log := s.stderr.String()
	return heapMark{s, slices.Max(findNumbers(liveHeapPattern, log[logSize:])), len(log)}
}

// collectGarbage returns once the log has all that preceded the collection.
func collectGarbage(t *testing.T, s *measuredServer) {
	logSize := len(s.stderr.String())
	awaitSuccess(t, "collect garbage", func() error {
		if strings.Contains(s.stderr.String()[logSize:], "(forced)") {
			return nil
		}

		// The runtime forces no collection if one begins by itself at that moment, so ask until it does.
		if outcome := s.send(t.Context(), largeRead{path: "/debug/pprof/heap?gc=1"}); outcome.err != nil {
			t.Fatalf("collect garbage: %v\n%s", outcome.err, s.stderr)
		}
		return errors.New("the log has no forced collection")
	})
}

// measureSince measures the reads since the mark, of which the server may have had none unless it was the target.
func (m heapMark) measureSince(t *testing.T, isTarget bool) heapMeasurement {
	awaitSuccess(t, "end the read", func() error {
		if isTarget && !declaredPattern.MatchString(m.server.stderr.String()[m.logSize:]) {
			return errors.New("the log has no read")
		}
		return nil
	})
	m.server.awaitIdle(t)

	log := m.server.stderr.String()[m.logSize:]
	declared, sum := findNumbers(declaredPattern, log), 0
	for _, size := range declared {
		sum += size
	}
	return heapMeasurement{
		grownMiB:   max(0, slices.Max(findNumbers(liveHeapPattern, log))-m.liveMiB),
		largestMiB: slices.Max(declared) >> 20,
		sumMiB:     sum >> 20,
	}
}

const (
	limitMiB = 1024
	// A read that a release answers within this much memory must not be rejected.
	mustAnswerMiB = limitMiB * 2 / 3
)

// limitMemory gives a server a hard limit, and the soft limit that it would have in such a container.
func (s *measuredServer) limitMemory(command []string) {
	s.command = append([]string{"prlimit", fmt.Sprint("--data=", limitMiB<<20)}, command...)
	s.env = []string{fmt.Sprintf("GOMEMLIMIT=%dMiB", limitMiB*80/100)}
}

// TestReadMemory_MembersSurviveLargeReads sends four reads at a time to one of three members or to their gateway.
func TestReadMemory_MembersSurviveLargeReads(t *testing.T) {
	if *readDrillFlag == 0 {
		t.Skip("needs -read-drill")
	}
	seed := testenv.Seed(t)
	data := newReadData(1)

	servers := newMeasuredServers(t, 4)
	members := strings.Join([]string{servers[0].addr, servers[1].addr, servers[2].addr}, ",")
	servers[0].limitMemory(memberCommand("dmt", storeReadData(t, data)))
	for _, s := range servers[1:3] {
		s.limitMemory(memberCommand("dmt", t.TempDir(), "--join", servers[0].addr))
	}
	servers[3].limitMemory([]string{"dmt", "gateway", "--cluster", "a=" + members, "--cluster-timeout", "1m"})
	for _, s := range servers {
		s.start(t)
		s.awaitIdle(t)
	}

	for i, s := range servers {
		ctx, cancel := context.WithTimeout(t.Context(), *readDrillFlag/time.Duration(len(servers)))
		var clients sync.WaitGroup
		clients.Go(func() { sendAlerts(ctx, t, s, data) })
		for client := range uint64(4) {
			clients.Go(func() { sendLargeReads(ctx, t, s, data, rand.New(rand.NewPCG(seed, 4*uint64(i)+client))) })
		}
		clients.Wait()
		cancel()
	}

	for _, s := range servers {
		t.Logf("%s has mapped %d of %d MiB", s.addr, s.statusMiB("VmData"), limitMiB)
		if !s.isRunning() {
			t.Errorf("%s has died:\n%s", s.addr, s.crashReport())
		}
	}
}

// sendLargeReads sends random reads until ctx ends. Each may be answered, exceed a limit, or wait in vain.
func sendLargeReads(ctx context.Context, t *testing.T, s *measuredServer, data readData, rng *rand.Rand) {
	for ctx.Err() == nil && s.isRunning() {
		reads := readSizer{data, 0.05 + 0.94*rng.Float64()}.chosenReads()
		r := reads[rng.IntN(len(reads))]

		began := time.Now()
		outcome := s.send(t.Context(), r)
		t.Logf("%-36s %5.1f s, %4d MiB sent, %4d MiB mapped, %.150v",
			r.name, time.Since(began).Seconds(), outcome.sizeBytes>>20, s.statusMiB("VmData"), outcome.err)
	}
}

// sendAlerts repeats a small query until ctx ends. None may fail.
func sendAlerts(ctx context.Context, t *testing.T, s *measuredServer, data readData) {
	alert := largeRead{path: fmt.Sprintf("/api/v1/query?time=%d&query=histogram_quantile(0.99,sum(rate(alert[5m])))", data.end)}
	var longest time.Duration
	count := 0
	for ; ctx.Err() == nil && s.isRunning(); time.Sleep(200 * time.Millisecond) {
		began := time.Now()
		if outcome := s.send(t.Context(), alert); outcome.err != nil {
			t.Errorf("alert at %s: %v", s.addr, outcome.err)
		}
		longest = max(longest, time.Since(began))
		count++
	}
	t.Logf("%s has answered %d alerts, the slowest in %.1f s", s.addr, count, longest.Seconds())
}

// TestReadMemory_RejectsNoReadThatAReleaseAnswers finds the smallest read of each kind that is too large, to within
// a tenth. It then makes that read at a new process of the release.
func TestReadMemory_RejectsNoReadThatAReleaseAnswers(t *testing.T) {
	if *releasedFlag == "" {
		t.Skip("needs -released")
	}
	data := newReadData(1)
	dir, releasedDir := storeReadData(t, data), t.TempDir()
	if err := os.CopyFS(releasedDir, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}

	servers := newMeasuredServers(t, 2)
	current, released := servers[0], servers[1]
	current.limitMemory(memberCommand("dmt", dir))
	released.limitMemory(memberCommand(*releasedFlag, releasedDir))
	current.start(t)
	current.awaitIdle(t)

	for kind := range (readSizer{data, 1}).chosenReads() {
		var rejected largeRead
		rejectedFraction := 0.0
		for fraction := 0.99; fraction > 0.01; fraction *= 0.9 {
			r := readSizer{data, fraction}.chosenReads()[kind]
			if r == rejected || !current.send(t.Context(), r).isTooLarge() {
				break
			}
			rejected, rejectedFraction = r, fraction
		}
		if !current.isRunning() {
			t.Fatalf("the member has died:\n%s", current.crashReport())
		}
		if rejectedFraction == 0 {
			continue
		}

		released.start(t)
		released.awaitIdle(t)
		outcome, peakMiB := sendAndMeasure(t.Context(), released, rejected)
		t.Logf("%-40s is rejected at %2.0f %% of its size; the release has a peak of %4d MiB, survives: %v, error: %.60v",
			rejected.name, 100*rejectedFraction, peakMiB, released.isRunning(), outcome.err)
		if outcome.err == nil && peakMiB <= mustAnswerMiB {
			t.Errorf("%s is rejected, but the release answers it in %d MiB", rejected.name, peakMiB)
		}
		released.end(syscall.SIGKILL)
	}
}

// sendAndMeasure also returns the peak of the server's resident anonymous memory.
func sendAndMeasure(ctx context.Context, s *measuredServer, r largeRead) (_ readOutcome, peakMiB int) {
	outcomes := make(chan readOutcome)
	go func() { outcomes <- s.send(ctx, r) }()
	for {
		select {
		case outcome := <-outcomes:
			if outcome.err != nil {
				time.Sleep(time.Second) // a process that has run out of memory prints its stacks before it exits
			}
			return outcome, max(peakMiB, s.statusMiB("RssAnon"))
		case <-time.After(10 * time.Millisecond):
			peakMiB = max(peakMiB, s.statusMiB("RssAnon"))
		}
	}
}
