package integration

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// loadValues is the size of the full input, and loadChunkValues is the size of a chunk.
const (
	loadValues      = 5 * loadChunkValues
	loadChunkValues = 20_000
)

// loadPrefix adds the first values of a seeded sequence to a load, and returns its statistics. If
// they end within a chunk, it cancels the load. Otherwise it waits until the cluster has
// acknowledged them.
func loadPrefix(ctx context.Context, c *client.Client, id byte, seed uint64, values int) (client.LoadStats, error) {
	ctx, breakOff := context.WithCancel(ctx)
	defer breakOff()
	l, err := c.Load(ctx, [16]byte{id}, client.LoadOptions{})
	if err != nil {
		return client.LoadStats{}, err
	}
	rng := rand.New(rand.NewPCG(seed, 0))
	begin := time.Now().Truncate(24 * time.Hour).Add(-24 * time.Hour)
	seconds := testenv.Rounds(300, 3600)
	for i := range values {
		node, at := fmt.Sprintf("node-%d", rng.IntN(20)), begin.Add(time.Duration(rng.IntN(seconds))*time.Second)
		if i%3 == 0 {
			err = l.Add(ctx, "loaded", node, at, float64(rng.IntN(1000))/8)
		} else {
			err = l.AddInt(ctx, "loaded", node, at, int64(rng.IntN(1000)))
		}
		if err != nil {
			return l.Stats(), err
		}
	}
	if values%loadChunkValues != 0 {
		breakOff()
	}
	err = l.Finish(ctx)
	return l.Stats(), err
}

func TestLoad_IngestsOnceHoweverOftenItIsInterrupted(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		c := cluster.Client()
		seed := testenv.Seed(t)
		rng := rand.New(rand.NewPCG(seed, 1))
		for try := range 6 {
			if try == 3 {
				cluster.Kill(cluster.Leader())
			}
			values := rng.IntN(loadValues/loadChunkValues)*loadChunkValues + 1 + rng.IntN(loadChunkValues-1)
			if st, err := loadPrefix(t.Context(), c, 1, seed, values); err == nil {
				t.Fatalf("seed %d: broken off after %d values: %+v without an error", seed, values, st)
			}
		}
		if st, err := loadPrefix(t.Context(), c, 1, seed, 2*loadChunkValues); err != nil {
			t.Fatalf("seed %d: two parts: %+v, %v", seed, st, err)
		}
		last, err := loadPrefix(t.Context(), c, 1, seed, loadValues)
		if err != nil || last.Counted+last.Known != loadValues || last.Known < 2*loadChunkValues {
			t.Fatalf("seed %d: %+v, %v, want %d values in all, at least %d of them known", seed, last, err, loadValues, 2*loadChunkValues)
		}
		again, err := loadPrefix(t.Context(), c, 1, seed, loadValues)
		if err != nil || again.Known != loadValues || again.Batches != 0 {
			t.Errorf("seed %d: repeated: %+v, %v, want all known and nothing sent", seed, again, err)
		}
		if other, err := loadPrefix(t.Context(), c, 2, seed, loadValues); err != nil || other.Counted != loadValues {
			t.Errorf("seed %d: under another id: %+v, %v, want all counted", seed, other, err)
		}
		now := time.Now()
		response, err := c.Query(t.Context(), window.Query{Metric: "loaded", Span: window.Span{From: now.Add(-72 * time.Hour).Unix(), To: now.Unix()}})
		if err != nil {
			t.Fatal(err)
		}
		if n := response.Results[0].Count; n != 2*loadValues {
			t.Errorf("seed %d: %d values counted, want %d twice", seed, n, loadValues)
		}
	})
}

func TestLoad_ReportsRejectedPositions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1).Client()
		refused := make(map[string][]uint64)
		l, err := c.Load(t.Context(), [16]byte{1}, client.LoadOptions{OnRefused: func(reason string, positions []uint64) {
			refused[reason] = append(refused[reason], positions...)
		}})
		if err != nil {
			t.Fatal(err)
		}
		now := time.Now()
		for i, at := range []time.Time{now, now.Add(time.Hour), now, now.Add(time.Hour)} {
			if err := l.AddInt(t.Context(), "m", "n", at, int64(i)); err != nil {
				t.Fatal(err)
			}
		}
		if err := l.AddInt(t.Context(), "m", "", now, 1); err == nil {
			t.Error("a value of a node without a name is accepted")
		}
		if err := l.Finish(t.Context()); err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(refused["too_new"], []uint64{1, 3}) {
			t.Errorf("rejected %v, want 1 and 3 as too new", refused)
		}
		if st := l.Stats(); st.Counted != 2 || st.Refused["too_new"] != 2 {
			t.Errorf("%+v, want 2 counted", st)
		}
	})
}
