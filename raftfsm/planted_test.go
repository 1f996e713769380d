package raftfsm

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// plantedBugs are bugs to insert into package storage. The code bug is inserted in front of the
// existing line before. The simulation must fail with each bug, and so must the storage test named
// by found.
var plantedBugs = []struct{ name, file, before, bug, found string }{
	{"batches are not deduplicated", "apply.go", "if status != Applied {", "status, rejected = Applied, b.Refused", ""},
	{"each member uses its own clock", "retention.go", "before := s.clockMs", "ms = time.Now().UnixMilli()", ""},
	{"deltas come in the order of a map", "apply.go", "var m *metric", `byNode := map[string]Delta{}
		for _, d := range deltas { byNode[d.Node] = d }
		deltas = nil
		for _, d := range byNode { deltas = append(deltas, d) }`, ""},
	{"no producers in the file", "producers_file.go", "t.write(f.writer)", "return", "TestModel_AnyInterleaving"},
	{"the producers of the live head in the file", "producers_file.go", "t.write(f.writer)",
		"f.db.mu.RLock(); for id, p := range f.db.producers.clone() { t.producers[id] = p; t.markDirty(id) }; f.db.mu.RUnlock()", "TestCrash_WhileTheNextHeadIsFilled"},
	{"an install merges into the head", "storage.go", "db.producers, db.idempotencyProducerCount = l.producers,",
		"if head := db.currentHead; head != nil { defer func() { db.currentHead = head }() }", "TestModel_AnyInterleaving"},
	{"a delete removes later values", "flush_rows.go", "if err := f.planRemoval(c.removal); err != nil {",
		"if err := f.writeRows(f.frozenHead.bucketsByMetric); err != nil { return err }; h := *f.frozenHead; h.bucketsByMetric = nil; f.frozenHead = &h", "TestTiers_AnyPathGivesTheSameResult"},
	{"late values meet a delete", "delete_rows.go", "for i := range f.fileState.pendingRemovals {\n\t\tr := &f.fileState.pendingRemovals[i]\n\t\tfor j := range parts {",
		"return nil", "TestTiers_AnyPathGivesTheSameResult"},
}

// The randomised tests must detect known bugs. One copy of storage is built with all of them, and
// an environment variable enables one bug per process.
func TestPlantedBugs_AreFound(t *testing.T) {
	if testing.Short() {
		t.Skip("builds other tests, and runs them until they fail")
	}
	// Not parallel: a forked child can hold the file locks of tests in fake time.
	dir := t.TempDir()
	simulation, storage := buildPlanted(t, dir, "raftfsm"), buildPlanted(t, dir, "storage")
	for _, p := range plantedBugs {
		t.Run(p.name, func(t *testing.T) {
			t.Parallel()
			fails := func(test string, args ...string) bool {
				cmd := exec.Command(test, args...)
				cmd.Dir, cmd.Env = t.TempDir(), append(os.Environ(), "DMT_PLANTED="+p.name)
				out, err := cmd.CombinedOutput()
				if err != nil && !strings.Contains(string(out), "--- FAIL") {
					t.Fatalf("%s %s: %v\n%s", test, args, err, out)
				}
				return err != nil
			}
			if p.found != "" && !fails(storage, "-test.run=^"+p.found+"$", "-rapid.checks=20000", "-rapid.nofailfile", "-rapid.shrinktime=0s") {
				t.Errorf("%s passes", p.found)
			}
			for seed := range 30 { // two of five seeds find the rarest bug
				if fails(simulation, "-test.run=^TestSim_Seeds$", fmt.Sprintf("-dmt.seed=%d", seed+1)) {
					t.Logf("found by seed %d", seed+1)
					return
				}
			}
			t.Error("no seed of the simulation finds it")
		})
	}
}

// buildPlanted builds the tests of a package with the bugs in storage.
func buildPlanted(t *testing.T, dir, pkg string) string {
	t.Helper()
	storage, err := filepath.Abs("../storage")
	if err != nil {
		t.Fatal(err)
	}
	sources := map[string]string{"planted.go": "package storage\n\nimport \"os\"\n\nvar planted = os.Getenv(\"DMT_PLANTED\")\n"}
	for _, p := range plantedBugs {
		if sources[p.file] == "" {
			source, err := os.ReadFile(filepath.Join(storage, p.file))
			if err != nil {
				t.Fatal(err)
			}
			sources[p.file] = string(source)
		}
		if n := strings.Count(sources[p.file], p.before); n != 1 {
			t.Fatalf("%s has %d lines %q, want 1 to plant a bug before", p.file, n, p.before)
		}
		sources[p.file] = strings.Replace(sources[p.file], p.before, fmt.Sprintf("if planted == %q {\n%s\n}\n%s", p.name, p.bug, p.before), 1)
	}
	replace := make(map[string]string)
	for file, source := range sources {
		replace[filepath.Join(storage, file)] = filepath.Join(dir, file)
		if err := os.WriteFile(filepath.Join(dir, file), []byte(source), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "overlay.json"), overlay, 0o600); err != nil {
		t.Fatal(err)
	}
	test := filepath.Join(dir, pkg+".test")
	if out, err := exec.Command("go", "test", "-c", "-vet=off", "-ldflags=-s -w", "-o", test, "-overlay", filepath.Join(dir, "overlay.json"), "../"+pkg).CombinedOutput(); err != nil {
		t.Fatalf("go test -c %s: %v\n%s", pkg, err, out)
	}
	return test
}
