package raftfsm

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"
)

// A seed fixes the faults of a simulation, but Go's runtime still chooses among goroutines, timers
// and the cases of a select. With -dmt.replay, the tests are therefore built again with a runtime
// that draws these choices from the seed too. Each seed then runs in its own process.

var (
	simReplay = flag.Bool("dmt.replay", false, "simulate on a deterministic runtime, so that a seed always has the same history")
	simRuns   = flag.Int("dmt.runs", 2, "with -dmt.replay, run the first seeds this many times and compare their traces")
)

// simRepeatedSeeds is the number of seeds to which -dmt.runs applies.
const simRepeatedSeeds = 3

// seedRuntime seeds the deterministic runtime. It is nil in an ordinary build.
var seedRuntime func(seed uint64)

// runtimePatches make the runtime deterministic inside a synctest bubble. They need one processor
// and no garbage collection. Each inserts code in front of the text before.
var runtimePatches = []struct{ purpose, file, before, code string }{
	{"fixed hash keys of maps", "rand.go", "globalRand.state.Init(*seed)", "clear(seed[:])"},
	{"math/rand and the order of maps", "rand.go", "mp := getg().m\n\tc := &mp.chacha8", "if simulated(getg()) { return simRand() }"},
	{"the choice of a select", "select.go", "pollorder[norder] = pollorder[j]", "j = randn(uint32(norder + 1))"},
	{"the order of simultaneous timers", "time.go", "t.rand = cheaprand()", "t.rand = uint32(rand()) // instead of"},
	{"no preemption by real time", "proc.go", "if retake(now) != 0 {", "if simState != 0 { idle++; unlock(&sched.sysmonlock); continue }"},
	{"no mutex starvation by real time", "sema.go", "return nanotime()", "if simulated(getg()) { return 1 }"},
	{"seeds differ in the order of goroutines", "proc.go", "if randomizeScheduler && next &&",
		"if simulated(gp) && simRand()%2 == 0 { next = false }"},
}

// runtimeAddition is a new file of the runtime. Its generator is SplitMix64.
const runtimeAddition = `package runtime

var simState uint64

func SeedBubbles(seed uint64) {
	simState = seed
	for range 10 { // let the goroutines of the startup block
		Gosched()
	}
	getg().m.p.ptr().schedtick = 0
	getg().preempt = false
}

//go:nosplit
func simulated(gp *g) bool { return simState != 0 && gp.bubble != nil }

//go:nosplit
func simRand() uint64 {
	simState += 0x9e3779b97f4a7c15
	z := (simState ^ simState>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return z ^ z>>31
}
`

// overlay holds changed and new source files by path, for the -overlay flag of the go command.
type overlay map[string]string

// insert puts a statement in front of the only occurrence of before. Line numbers do not change.
func (o overlay) insert(path, before, code string) error {
	if o[path] == "" {
		source, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		o[path] = string(source)
	}
	if n := strings.Count(o[path], before); n != 1 {
		return fmt.Errorf("%s contains %q %d times, want once", path, before, n)
	}
	o[path] = strings.Replace(o[path], before, strings.ReplaceAll(code, "\n", ";")+"; "+before, 1)
	return nil
}

// write stores the files in a temporary directory, and returns the argument for -overlay.
func (o overlay) write(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	store := func(name string, content []byte) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	replace := make(map[string]string)
	for path, source := range o {
		replace[path] = store(fmt.Sprint(len(replace), ".go"), []byte(source))
	}
	index, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}
	return store("overlay.json", index)
}

// replayBinary is the path of a test binary with the deterministic runtime. It also contains the
// planted bugs, disabled, so that one compilation serves both purposes.
type replayBinary string

func buildReplayBinary(t *testing.T, pkg string) replayBinary {
	t.Helper()
	root, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		t.Fatalf("go env GOROOT: %v", err)
	}
	dir := filepath.Join(strings.TrimSpace(string(root)), "src", "runtime")
	o := plantBugs(t)
	for _, p := range runtimePatches {
		if err := o.insert(filepath.Join(dir, p.file), p.before, p.code); err != nil {
			t.Fatalf("the patch %q does not fit %s; update runtimePatches: %v", p.purpose, runtime.Version(), err)
		}
	}
	o[filepath.Join(dir, "simulation.go")] = runtimeAddition
	o["sim_runtime_test.go"] = `package raftfsm; import "runtime"; func init() { seedRuntime = runtime.SeedBubbles }`
	binary := filepath.Join(t.TempDir(), "replay.test")
	// A changed runtime recompiles every package. Those that the simulation hardly runs need no inlining.
	args := []string{"test", "-c", "-vet=off", "-ldflags=-s", "-overlay", o.write(t), "-o", binary, "-gcflags=all=-dwarf=false"}
	for _, cold := range []string{"net", "crypto", "vendor", "encoding", "text", "html", "go", "regexp", "github.com/hashicorp"} {
		args = append(args, "-gcflags="+cold+"/...=-dwarf=false -l")
	}
	cmd := exec.Command("go", append(args, pkg)...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOGC=400")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build %s with the patched runtime of %s: %v\n%s", pkg, runtime.Version(), err, out)
	}
	return replayBinary(binary)
}

// run runs the binary with the named planted bug, or with none, and returns its output.
func (b replayBinary) run(t *testing.T, bug string, args ...string) (output string, failed bool) {
	t.Helper()
	// Without preemption, the process cannot notice by itself that a goroutine spins.
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, string(b), args...)
	cmd.Dir, cmd.Env = t.TempDir(), append(os.Environ(), "GOMAXPROCS=1", "GOMEMLIMIT=off", "DMT_PLANTED="+bug)
	out, err := cmd.CombinedOutput()
	if err != nil && !strings.Contains(string(out), "--- FAIL") {
		t.Fatalf("%s: %v\n%s", args, err, out)
	}
	return string(out), err != nil
}

func (b replayBinary) simulate(t *testing.T, bug string, seed uint64) (output string, failed bool) {
	t.Helper()
	return b.run(t, bug, "-test.run=^TestSim_Seeds$", "-test.v", fmt.Sprint("-dmt.seed=", seed))
}

var simSummaryLine = regexp.MustCompile(`trace [0-9a-f]{16}.*`)

// replay simulates a seed several times. Every run must pass, with the same trace.
func (b replayBinary) replay(t *testing.T, seed uint64, runs int) {
	t.Helper()
	var first string
	for run := range runs {
		out, failed := b.simulate(t, "", seed)
		summary := simSummaryLine.FindString(out)
		if failed || summary == "" {
			t.Fatal(out)
		}
		if run == 0 {
			first = summary
		}
		if run > 0 || *simSeed == 0 {
			out = summary
		}
		t.Log(out)
		if summary != first {
			t.Fatalf("run %d has another trace than the first: the simulation or the runtime has a new source of randomness", run+1)
		}
	}
}
