package storage

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestTokens_OutliveARestart(t *testing.T) {
	db := newDB(t)
	apply := func(index uint64, token Token) {
		t.Helper()
		mustApply(t, db, &Entry{Index: index, Term: 1, Kind: KindToken, Token: &token})
	}
	secret := []Secret{{Hash: [32]byte{1}}}
	apply(10, Token{Name: "b", Role: "read", Secrets: secret})
	apply(11, Token{Name: "a", Role: "admin", Metrics: []string{"lat*"}, ExpiresMs: 7, Secrets: secret})
	before, _, err := db.Hash(ctx)
	if err != nil {
		t.Fatal(err)
	}
	apply(12, Token{Name: "b", Role: "write", Secrets: secret})
	apply(13, Token{Name: "c", Role: "read", Secrets: secret})
	apply(14, Token{Name: "c", Role: "read"})
	after, _, err := db.Hash(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if before == after {
		t.Error("members with other tokens have the same content")
	}
	want := fmt.Sprint(db.Tokens())
	mustFlush(t, db)
	db = reopen(t, db)
	if got := fmt.Sprint(db.Tokens()); got != want || !strings.HasPrefix(got, "[{a admin [lat*] [] 0 7 ") || !strings.Contains(got, "{b write ") || len(db.Tokens()) != 2 {
		t.Errorf("tokens after a restart: %s, want %s", got, want)
	}
}

func TestFlush_TokensAndFormatsDoNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), Options{FlushEvery: time.Hour, Stagger: time.Minute})
		mustApply(t, db, initEntry())
		for _, e := range []*Entry{
			{Index: 2, Term: 1, Kind: KindFormat, Format: ClusterFormat1},
			{Index: 3, Term: 1, Kind: KindToken, Token: &Token{Name: "a", Role: "read", Secrets: []Secret{{}}}},
		} {
			mustApply(t, db, e)
			time.Sleep(time.Second)
			if f, _ := db.FlushedState(); f.Index != e.Index {
				t.Errorf("flushed index = %d, want %d", f.Index, e.Index)
			}
		}
	})
}

// An invisible metric does not appear in listings, errors or merged results.
func TestVisible_HidesMetrics(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0, newDelta(`lat{a="1"}`, "n1", 10, 1), newDelta(`lat{a="2"}`, "n1", 10, 2), newDelta("salary", "n1", 10, 3))))
	ctx := visibleMetrics(ctx, func(m window.Metric) bool { return m == `lat{a="1"}` })
	list, _, err := db.Metrics(ctx, nil, Filter{})
	if err != nil || len(list) != 1 || list[0].Metric != `lat{a="1"}` {
		t.Errorf("metrics: %v, %v", list, err)
	}
	first, all, err := db.SearchMetrics(ctx, 5, Filter{}, nil)
	if err != nil || all["lat"] != 1 || len(all) != 1 || !slices.Equal(first, list) {
		t.Errorf("the first metrics: %v of %v, %v", first, all, err)
	}
	ask := func(ctx context.Context, m string) (window.Answer, error) {
		q, err := window.Query{Metric: window.Metric(m)}.Check(time.Unix(1000, 0), 10)
		if err != nil {
			t.Fatal(err)
		}
		return db.Query(ctx, q)
	}
	a, err := ask(ctx, "lat{*}")
	if err != nil || len(a.Results) != 1 || a.Results[0].Count != 1 {
		t.Errorf("lat{*}: %+v, %v, want the one value that is visible", a, err)
	}
	for _, m := range []string{"salary", "salary{only}", `lat{a="2",only}`} {
		_, hidden := ask(ctx, m)
		_, missing := ask(ctx, strings.Replace(m, "a", "zz", 1))
		if !errors.Is(hidden, window.ErrUnknownMetric) || !errors.Is(missing, window.ErrUnknownMetric) ||
			strings.Replace(hidden.Error(), "a", "zz", 1) != missing.Error() {
			t.Errorf("%s: %v, and for a metric that does not exist %v", m, hidden, missing)
		}
	}
}
