package storage

import (
	"encoding/hex"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

// reopen opens a copy of the file as it is on disk now, as after a crash.
func reopen(t testing.TB, db *DB) *DB {
	t.Helper()
	path := filepath.Join(t.TempDir(), "state.db")
	copyFile(t, db.path, path)
	again := mustOpen(t, path, manualFlush(t))
	return again
}

// countOf returns the number of values of metric "m".
func countOf(t testing.TB, db *DB) uint64 {
	t.Helper()
	return mustQuery(t, db, window.Query{Metric: "m"}).Count()
}

func TestCrash_BeforeTheFirstFlush(t *testing.T) {
	db := newDB(t)
	e := batches(2, 2000, batch(0, 1, 0, newDelta("m", "a", 0, 1, 2)))
	mustApply(t, db, e)
	again := reopen(t, db)
	if _, ok := again.FlushedState(); ok {
		t.Error("FlushedState reports that something was flushed")
	}
	if _, ok := again.Cluster(); ok {
		t.Error("Cluster reports that the file is initialised")
	}
	mustApply(t, again, initEntry())
	mustApply(t, again, e)
	if n := countOf(t, again); n != 2 {
		t.Errorf("%d values after the replay, want 2", n)
	}
}

// Seven values are applied while five others are being flushed. The process then crashes, before or
// after the commit, and replays the log.
func TestCrash_WhileTheNextHeadIsFilled(t *testing.T) {
	db := newDB(t)
	log := []*Entry{
		initEntry(),
		batches(2, 2000, batch(0, 1, 0, newDelta("m", "a", 0, 1, 2, 3, 4, 5))),
		batches(3, 3000, batch(0, 2, 0, newDelta("m", "b", 0, 1, 2, 3, 4)), batch(1, 1, 0, newDelta("m", "b", 10, 1, 2, 3))),
	}
	mustApply(t, db, log[1])
	var before *DB
	db.onFrozen = func() {
		before = reopen(t, db)
		mustApply(t, db, log[2])
	}
	mustFlush(t, db)
	if f, _ := db.FlushedState(); f.Index != 2 || f.ClockMs != 2000 {
		t.Errorf("FlushedState = %+v, want index 2 with its clock 2000", f)
	}
	again := reopen(t, db)
	for _, e := range log {
		mustApply(t, before, e)
		mustApply(t, again, e)
	}
	if n := countOf(t, before); n != 12 {
		t.Errorf("crash before the commit: %d values after the replay, want 12", n)
	}
	if n := countOf(t, again); n != 12 {
		t.Errorf("%d values after the replay, want 12", n)
	}
}

func TestCrash_ConfigurationAsOfTheFlushedIndex(t *testing.T) {
	db := newDB(t)
	db.SetConfiguration(2, 1, []byte("one"))
	db.onFrozen = func() { db.SetConfiguration(3, 2, []byte("two")) }
	mustFlush(t, db)
	db.onFrozen = nil
	again := reopen(t, db)
	f, ok := again.FlushedState()
	if !ok || f.Index != 2 || f.Term != 1 || string(f.Configuration) != "one" || f.ConfigurationIndex != 2 {
		t.Errorf("FlushedState = %+v, want configuration one at index 2", f)
	}
	mustFlush(t, db)
	if f, _ := db.FlushedState(); f.Index != 3 || f.Term != 2 || string(f.Configuration) != "two" {
		t.Errorf("FlushedState = %+v, want configuration two at index 3", f)
	}
}

// A member may be stopped before its cluster has applied KindInit.
func TestState_BeforeInit(t *testing.T) {
	db := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t))
	for life := range uint64(3) {
		db.SetConfiguration(life+1, 1, []byte("alone"))
		mustFlush(t, db)
		db = reopen(t, db)
	}
	if f, ok := db.FlushedState(); !ok || f.Index != 3 || string(f.Configuration) != "alone" {
		t.Errorf("FlushedState = %+v, want a configuration at index 3", f)
	}
	begin := initEntry()
	begin.Index = 4
	mustApply(t, db, begin)
	mustApply(t, db, batches(5, 2000, batch(0, 1, 0, newDelta("m", "a", 0, 1, 2))))
	mustFlush(t, db)
	if n := countOf(t, reopen(t, db)); n != 2 {
		t.Errorf("%d values are counted after Init, want 2", n)
	}

	f := func(file string, ok bool) {
		t.Helper()
		b, err := hex.DecodeString(file)
		if err != nil {
			t.Fatal(err)
		}
		s, err := parseState(b)
		if (err == nil) != ok {
			t.Errorf("parseState(%s) = %v, want ok = %v", file, err, ok)
		} else if got := hex.EncodeToString(s.append(nil)); ok && got != "01010000000000" {
			t.Errorf("parseState(%s) is written as %s, want the encoding that every release reads", file, got)
		}
	}
	f("01010000000000", true)
	f("010100000000000000", true) // as the first release wrote it
	f("0101000000000000", false)
	f("01010000000000000000", false)
}

func TestApply_SkipsFlushedEntries(t *testing.T) {
	db := newDB(t)
	e := batches(2, 2000, batch(0, 1, 0, newDelta("m", "a", 0, 1)))
	mustApply(t, db, e)
	mustFlush(t, db)
	again := reopen(t, db)
	for range 2 {
		if out := mustApply(t, again, e); out != nil {
			t.Errorf("Apply of an entry that the file holds = %v, want nothing", out)
		}
	}
	// The same batch under a later index is a retry.
	e.Index = 3
	if out := mustApply(t, again, e); out[0].Status != Duplicate {
		t.Errorf("a retry is %v, want duplicate", out[0].Status)
	}
	if n := countOf(t, again); n != 1 {
		t.Errorf("%d values, want 1", n)
	}
}

func TestProducers_WindowOutOfOrder(t *testing.T) {
	t.Parallel()
	db := newDB(t)
	index := uint64(1)
	send := func(seq uint64, rejected uint32, values ...int64) Outcome {
		index++
		b := batch(0, seq, 0, newDelta("m", "a", 0, values...))
		b.Refused = rejected
		o := mustApply(t, db, batches(index, 2000, b))[0]
		if index%3 == 0 {
			mustFlush(t, db)
			db = reopen(t, db)
		}
		return o
	}
	f := func(seq uint64, value int64, want Status) {
		t.Helper()
		o := send(seq, uint32(seq), value)
		if o.Status != want {
			t.Errorf("batch %d of value %d: %v, want %v", seq, value, o.Status, want)
		}
		if (want == Applied || want == Duplicate) && o.Refused != uint32(seq) {
			t.Errorf("batch %d: %d rejected, want %d", seq, o.Refused, seq)
		}
	}
	f(64, 64, Applied)
	f(65, 65, SeqWindow)
	f(3, 3, Applied)
	f(1, 1, Applied)
	f(65, 65, Applied)
	f(66, 66, SeqWindow)
	f(3, 3, Duplicate)
	f(3, 4, Conflict)
	f(64, 63, Conflict)
	f(2, 2, Applied) // the contiguous sequence number is 3 now
	f(67, 67, Applied)
	f(1, 1, Duplicate)
	f(1, 9, Conflict)
	f(0, 1, TooOldToDeduplicate)
	for seq := uint64(4); seq < 64; seq++ {
		f(seq, int64(seq), Applied)
	}
	f(64, 64, Duplicate)
	f(58, 1, Conflict)
	// All batches up to 65 are applied. The records up to 57 are gone, so a retry cannot be
	// compared with the original.
	f(57, 57, TooOldToDeduplicate)
	if n := countOf(t, db); n != 66 {
		t.Errorf("%d values, want 66", n)
	}
}

func TestProducers_ExpireByTheLogClock(t *testing.T) {
	const hour = int64(3600_000)
	db := newDB(t)
	index := uint64(1)
	at := func(clock, seen int64, seq uint64, want Status) {
		t.Helper()
		index += 2
		mustApply(t, db, &Entry{Index: index - 1, ClockMs: clock, Kind: KindAcceptClock}) // accept a jump of days
		if o := mustApply(t, db, batches(index, clock, batch(0, seq, seen, newDelta("m", "a", 0, 1))))[0]; o.Status != want {
			t.Errorf("batch %d seen %d at %d: %v, want %v", seq, seen, clock, o.Status, want)
		}
		if index%4 == 1 {
			mustFlush(t, db)
			db = reopen(t, db)
		}
	}
	day := 24 * hour
	at(100*day, 92*day, 1, TooOldToDeduplicate) // the producer is unknown and may have expired
	at(100*day, 93*day, 1, Applied)
	at(107*day+hour-1, 93*day, 1, Duplicate) // SeenMs does not matter for a known producer
	at(107*day+hour, 93*day, 1, TooOldToDeduplicate)
	at(107*day+hour, 107*day, 1, Applied) // an expired ID starts afresh
	at(90*day, 107*day, 2, Applied)       // the clock does not go back
	if ms := db.ClockMs(); ms != 107*day+hour {
		t.Errorf("ClockMs = %d, want %d", ms, 107*day+hour)
	}
	if n := countOf(t, db); n != 3 {
		t.Errorf("%d values, want 3", n)
	}
}

func TestApply_TotalIsBounded(t *testing.T) {
	db := newDB(t)
	big := newDelta("m", "a", 0, 1)
	big.Count = MaxTotal - 2 // only the total uses this false count
	f := func(index uint64, seq uint64, d Delta, want Status) {
		t.Helper()
		o := mustApply(t, db, batches(index, 0, batch(0, seq, 0, d)))[0]
		if o.Status != want {
			t.Errorf("batch %d = %v, want %v", seq, o.Status, want)
		}
	}
	f(2, 1, big, Applied)
	f(3, 2, newDelta("m", "a", 0, 1, 2, 3), TotalOverflow)
	f(4, 2, newDelta("m", "a", 0, 1, 2), Applied)
	f(5, 3, newDelta("m", "a", 0, 1), TotalOverflow)
	huge := big
	huge.Count = ^uint64(0)
	f(6, 3, huge, TotalOverflow)
	o := mustApply(t, db, batches(7, 0, batch(0, 3, 0)))[0] // an empty batch consumes the sequence number
	if o.Status != Applied {
		t.Errorf("an empty batch = %v, want applied", o.Status)
	}
}

func TestApply_RejectsInvalidEntries(t *testing.T) {
	db := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t))
	defer db.Close()
	for _, e := range []*Entry{
		{Index: 1, Kind: 77}, {Index: 1, Kind: KindInit}, {Index: 1, Kind: KindInit, Cluster: &Cluster{ID: "x", Precision: 9}},
		{Index: 1, Kind: KindBatches},
	} {
		if _, err := db.Apply(e); err == nil {
			t.Errorf("Apply(%+v) is accepted", e)
		}
	}
	if i, _ := db.Applied(); i != 0 {
		t.Errorf("index %d is applied, want 0", i)
	}
	mustApply(t, db, initEntry())
	other := initEntry()
	other.Index, other.Cluster.ID = 2, "other"
	mustApply(t, db, other)
	if c, _ := db.Cluster(); c.ID != "test" {
		t.Errorf("a second init made the cluster %q", c.ID)
	}
}

func ExampleStatus() {
	fmt.Println(Applied, Duplicate, Conflict, TooOldToDeduplicate, SeqWindow, TotalOverflow)
	// Output: applied duplicate conflict too_old_to_deduplicate window total_overflow
}
