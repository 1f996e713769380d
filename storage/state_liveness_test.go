package storage

import (
	"encoding/hex"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// liveDB is a DB with a log clock in seconds.
type liveDB struct {
	*DB
	t     testing.TB
	index uint64
	now   int64
}

func newLiveDB(t testing.TB, format ClusterFormat, tiers window.Tiers) *liveDB {
	db := &liveDB{DB: mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t)), t: t, now: 1000}
	db.apply(&Entry{Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: tiers, Format: format}})
	return db
}

func (db *liveDB) apply(e *Entry) {
	db.index++
	e.Index, e.Term, e.ClockMs = db.index, 1, db.now*1000
	mustApply(db.t, db.DB, e)
}

func (db *liveDB) values(metric, node string, times ...int64) {
	for _, at := range times {
		db.apply(marked(0, 0, Marked{Deltas: []Delta{newDelta(metric, node, at, 1)}}))
	}
}

func (db *liveDB) report(metric, node string, ended bool, times ...int64) {
	for _, at := range times {
		db.apply(marked(0, 0, Marked{Reports: []SeriesReport{{metric, node, at, ended}}}))
	}
}

// wait advances the clock in steps small enough not to suspend expiry.
func (db *liveDB) wait(seconds int64) {
	for ; seconds > 0; seconds -= 600 {
		db.now += min(seconds, 600)
		db.apply(&Entry{Kind: KindTick})
	}
}

func (db *liveDB) restart() {
	if err := db.Close(); err != nil {
		db.t.Fatal(err)
	}
	if _, err := VerifyFile(db.path); err != nil {
		db.t.Fatal(err)
	}
	db.DB = mustOpen(db.t, db.path, manualFlush(db.t))
}

// checkAcrossRestart runs check before and after a restart, which must not change the hash.
func (db *liveDB) checkAcrossRestart(check func()) {
	db.t.Helper()
	check()
	before := hashOf(db.t, db.DB)
	db.restart()
	check()
	if after := hashOf(db.t, db.DB); after != before {
		db.t.Errorf("Hash = %x after a restart, want %x", after, before)
	}
}

func (db *liveDB) wantLive(f Filter, want string) {
	db.t.Helper()
	db.checkAcrossRestart(func() {
		db.t.Helper()
		f.Names = []string{"m"}
		list, err := db.LiveGroups(ctx, f, nil, true)
		var got []string
		for _, s := range sortLiveGroups(list) {
			got = append(got, s.Node)
			for _, span := range s.Spans {
				got = append(got, fmt.Sprintf("%d-%d", span.From, span.To))
			}
		}
		if err != nil || strings.Join(got, " ") != want {
			db.t.Errorf("LiveGroups(%+v) = %v, %v, want %s", f, got, err, want)
		}
	})
}

func TestLiveness_Spans(t *testing.T) {
	db := newLiveDB(t, ClusterFormat2, window.ForeverTiers())
	db.values("m", "gaps", 430, 100, 260)
	db.values("m", "idle", 100)
	db.report("m", "idle", false, 300, 200, 200)
	db.values("m", "ended", 100)
	db.report("m", "ended", true, 120, 180)
	db.report("m", "ended", false, 110, 120)
	db.values("other", "valueless", 100)
	db.report("m", "valueless", false, 100)
	db.report("m", "unknown", false, 100)
	db.wantLive(Filter{}, "ended 100-130 gaps 100-270 430-440 idle 100-340 valueless 100-140")
	db.wantLive(Filter{Span: spanOf(200, 300), Node: func(id string) bool { return id != "gaps" }}, "idle 200-300")

	db.report("m", "ended", false, 200)
	db.apply(deletion(0, 0, "m", allTime, "gaps", "valueless"))
	db.apply(deletion(0, 0, "m", spanOf(100, 110), "idle"))
	db.wantLive(Filter{}, "ended 100-240 idle 100-340")
}

func TestLiveness_BoundsSpans(t *testing.T) {
	var spans []rows.LiveSpan
	for i := range int64(100) {
		spans = addLivenessSignal(spans, 1000*i+100_000*min(i, 1), rows.SignalValue, window.TenSeconds)
	}
	if n := len(spans); n != rows.MaxLiveSpans || spans[0].Last != 0 || spans[1].First != 101_000 || spans[n-8].First != 192_000 {
		t.Errorf("spans = %v, want %d that keep the longest gap and the last ones", spans, rows.MaxLiveSpans)
	}
}

func TestLiveness_ExpiresFromTheFile(t *testing.T) {
	db := newLiveDB(t, ClusterFormat2, window.Tiers{{Width: 10, KeepNode: 600, KeepFleet: 600}})
	for i := range livenessExpiryRowsPerFlush + 10 {
		db.values(fmt.Sprintf(`m{i="%d"}`, i), "a", 1000)
	}
	mustFlush(t, db.DB)
	for range 3 {
		db.wait(700)
		mustFlush(t, db.DB)
	}
	if n := db.flusher.state.livenessRowCount; n != 0 {
		t.Errorf("%d rows are left, want 0", n)
	}
	db.wantLive(Filter{}, "")
}

func TestLiveness_BeginsWithFormat2(t *testing.T) {
	db := newLiveDB(t, ClusterFormat1, window.ForeverTiers())
	db.values("m", "a", 100, 500)
	db.report("m", "a", false, 900)
	db.wantLive(Filter{}, "a 100-510")
	if s := db.flusher.state; s.livenessRowCount != 0 || s.livenessEnabledAt != 0 {
		t.Errorf("state at format 1 = %+v, want no liveness", db.flusher.state)
	}
	db.values("m", "b", 200, 990)
	db.apply(&Entry{Kind: KindFormat, Format: ClusterFormat2})
	db.values("m", "b", 1000, 2000)
	db.wantLive(Filter{}, "a 100-510 b 200-1010 2000-2010")
}

func TestLiveness_IsHashed(t *testing.T) {
	hashes := make(map[[32]byte]bool)
	for _, r := range []SeriesReport{{"m", "a", 110, false}, {"m", "a", 110, true}, {"m", "a", 120, true}} {
		db := newLiveDB(t, ClusterFormat2, window.ForeverTiers())
		db.values("m", "a", 100)
		db.report(r.Metric, r.Node, r.Ended, r.At)
		hashes[hashOf(t, db.DB)] = true
	}
	if len(hashes) != 3 {
		t.Errorf("%d different hashes, want 3", len(hashes))
	}
}

func TestLiveness_DamageIsFound(t *testing.T) {
	for name, change := range map[string]func([]byte) []byte{
		"flipped": func(b []byte) []byte { b[9] ^= 1; return b },
		"missing": func([]byte) []byte { return nil },
	} {
		db := newLiveDB(t, ClusterFormat2, window.ForeverTiers())
		db.values("m", "a", 100)
		if err := db.Close(); err != nil {
			t.Fatal(err)
		}
		edit(t, db.path, rows.TableLiveness, rows.LivenessKey{}.Append(nil), change)
		_, verifyErr := VerifyFile(db.path)
		_, openErr := Open(db.path, manualFlush(t))
		for _, err := range []error{verifyErr, openErr} {
			if damaged := new(DamagedError); !errors.As(err, &damaged) || damaged.Table != rows.TableLiveness {
				t.Errorf("%s row: error %v, want corruption in table liveness", name, err)
			}
		}
	}
}

func TestLiveness_StateIsPinned(t *testing.T) {
	s := state{index: 1, term: 1, livenessRowCount: 3, livenessEnabledAt: 4}
	s.initTiers(1)
	const want = "0000000000" + "0308" // empty optional sections, then the liveness rows and start
	b := s.append(nil)
	got, err := parseState(b)
	if !strings.HasSuffix(hex.EncodeToString(b), "00"+want) || err != nil || got.livenessRowCount != 3 || got.livenessEnabledAt != 4 {
		t.Errorf("state = %x, parsed as %+v, %v, want the suffix %s", b, got, err, want)
	}
}

func TestNeededReports(t *testing.T) {
	db := newLiveDB(t, latestClusterFormat, window.ForeverTiers())
	for _, node := range []string{"values", "idle", "ended"} {
		db.values("m", node, 100, 200)
	}
	db.report("m", "idle", false, 210)
	db.report("m", "ended", true, 210)
	f := func(node string, ended bool, want []int64, times ...int64) {
		t.Helper()
		var got []int64
		for _, at := range times {
			if len(db.NeededReports([]SeriesReport{{"m", node, at, ended}})) > 0 {
				got = append(got, at)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("NeededReports(%s, ended %v, %v) = %v, want %v", node, ended, times, got, want)
		}
	}
	db.checkAcrossRestart(func() {
		f("values", false, []int64{90, 210}, 90, 100, 200, 210)
		f("values", true, []int64{200}, 190, 200)
		f("idle", false, []int64{250}, 210, 240, 250)
		f("idle", true, []int64{220}, 220)
		f("ended", false, []int64{220}, 210, 220)
		f("ended", true, nil, 210)
		f("unknown", false, []int64{100}, 100)
		f("unknown", true, []int64{150}, 150)
	})
	db.report("m", "unknown", false, 100)
	f("unknown", false, []int64{140}, 100, 130, 140)
}

func TestCompleteness_MissingMeansSilentWithoutEnd(t *testing.T) {
	db := newLiveDB(t, ClusterFormat2, window.ForeverTiers())
	const errs, oks, otherService = `m{__res_job="a",code="500"}`, `m{code="200",job="a"}`, `m{__res_job="b",code="200"}`
	for _, node := range []string{"here", "dead", "ended", "revived", "half-ended", "idle", "no-errors", "sibling-reports", "beside", "other-name"} {
		db.values(errs, node, 400)
	}
	db.values(errs, "here", 700)
	db.report(errs, "ended", true, 420)
	db.report(errs, "revived", true, 420)
	db.report(errs, "revived", false, 440)
	db.report(errs, "half-ended", true, 420)
	db.values(`m{__res_job="b",code="500"}`, "half-ended", 400)
	db.report(errs, "idle", false, 700)
	db.values(oks, "no-errors", 700)
	db.report(oks, "sibling-reports", false, 700)
	db.values(otherService, "beside", 700)
	db.values(`n{job="a"}`, "other-name", 700)
	db.checkAcrossRestart(func() {
		c := completenessOf(t, db.DB, window.Query{Metric: `m{code="500"}`, Span: spanOf(600, 900)})
		var got []string
		for _, n := range c.MissingNodes {
			got = append(got, n.Node)
		}
		want := []string{"beside", "dead", "half-ended", "other-name", "revived"}
		if !slices.Equal(got, want) || c.Missing != 5 || c.Expected != 10 || c.Reported != 1 || c.Estimated != 6 {
			t.Errorf("completeness = %+v, want %v missing of 10, with 6 values", c, want)
		}
		sameWindows(t, db.DB, checkedQuery(t, window.Query{Metric: `m{code="500",*}`, Span: spanOf(600, 900)}))
	})
}
