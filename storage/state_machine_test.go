package storage

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

// newParts returns an initialised state machine and a flusher for a new file, without a DB.
func newParts(t *testing.T) (*stateMachine, *flusher, *boltfile.File) {
	t.Helper()
	file, err := boltfile.Open(filepath.Join(t.TempDir(), "state.db"), os.OpenFile)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { file.Close() })
	l, err := loadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	sm := new(stateMachine)
	sm.restore(l)
	sm.mustApply(t, initEntry())
	return sm, newFlusher(l, slog.New(slog.DiscardHandler)), file
}

func (sm *stateMachine) mustApply(t *testing.T, e *Entry) {
	t.Helper()
	if _, err := sm.applyEntry(e); err != nil {
		t.Fatalf("applyEntry(%d): %v", e.Index, err)
	}
}

func TestStateMachine_FrozenHeadIgnoresLaterEntries(t *testing.T) {
	sm, _, _ := newParts(t)
	sm.mustApply(t, batches(2, 1000, batch(1, 1, 0, newDelta("m", "a", 0, 1))))
	h := sm.freeze(nil)
	sm.mustApply(t, batches(3, 2000, batch(1, 2, 0, newDelta("n", "b", 0, 1))))
	if s := h.stateAtFreeze; s.index != 2 || s.metricCount != 1 || h.deltaCount != 1 || len(h.producerChanges) != 1 {
		t.Errorf("frozen head has %d deltas, %d batches and state %+v, want only entry 2", h.deltaCount, len(h.producerChanges), s)
	}
	if _, err := sm.applyEntry(&Entry{Index: 4, ClockMs: 3000, Kind: KindDelete}); err == nil || sm.appliedState.clockMs != 2000 {
		t.Errorf("an invalid entry gives %v and clock %d, want an error and 2000", err, sm.appliedState.clockMs)
	}
}

func TestStateMachine_NewFormatWidensQuarantineRules(t *testing.T) {
	sm, _, _ := newParts(t)
	sm.mustApply(t, &Entry{Index: 2, Kind: KindQuarantine, Quarantine: &Quarantine{Deletion: Deletion{Metric: "m", Span: allTime}}})
	for i, format := range []ClusterFormat{ClusterFormat1, ClusterFormat2} {
		sm.mustApply(t, &Entry{Index: uint64(3 + i), Kind: KindFormat, Format: format})
		if got := sm.quarantineRuleIndex.rulesFor(`m{__res_a="1"}`).isQuarantined("a", 0); got != (format == ClusterFormat2) {
			t.Errorf("format %d: a metric with a resource label is quarantined: %v, want %v", format, got, !got)
		}
	}
}
