package salvage

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const day = 24 * time.Hour

// proofStart is the start of a day, and long enough ago for any value to expire before the present.
var proofStart = time.Date(2015, 1, 1, 0, 0, 0, 0, time.UTC)

// proofWorld has the forks of a cluster with the standard retention. Both begin with the values 1, 2 and 3.
type proofWorld struct {
	*salvageWorld
	producers byte
}

func newProofWorld(t *testing.T) *proofWorld {
	w := &proofWorld{salvageWorld: newSalvageWorldAt(t, 1, proofStart.UnixMilli())}
	w.quiet = true
	w.both(func(h *clusterFork) {
		h.apply(t, storage.Entry{Kind: storage.KindFormat, Format: storage.ClusterFormat9})
		h.apply(t, storage.Entry{Kind: storage.KindRetention, Tiers: window.StandardTiers()})
		w.producers = 0
		w.add(h, 1, 2, 3)
	})
	return w
}

func (w *proofWorld) both(f func(*clusterFork)) {
	f(&w.old)
	f(&w.now)
}

// valuesAt returns a delta of the metric m and the node a.
func valuesAt(at time.Time, values ...int64) []storage.Delta {
	s := sketch.New(7)
	for _, v := range values {
		s.AddInt(v)
	}
	encoded, _ := s.AppendBinary(nil) // encoding never fails
	return []storage.Delta{{Metric: "m", Node: "a", Start: at.Unix(), Sketch: encoded, Count: s.Count()}}
}

// add writes to the first bucket, as a new producer.
func (w *proofWorld) add(h *clusterFork, values ...int64) {
	w.producers++
	b := storage.Batch{Producer: storage.ProducerID{w.producers}, Seq: 1, SeenMs: h.clockMs, Deltas: valuesAt(proofStart, values...)}
	h.apply(w.t, storage.Entry{Kind: storage.KindBatches, Batches: []storage.Batch{b}})
}

// request writes to the first bucket with an idempotency key.
func (w *proofWorld) request(h *clusterFork, id uint64, values ...int64) {
	batches := h.db.PlaceRequest(storage.RequestName{ID: id}).Settle
	batches[len(batches)-1].Deltas = valuesAt(proofStart, values...)
	h.apply(w.t, storage.Entry{Kind: storage.KindBatches, Batches: batches})
}

// importAt writes without any receipt.
func (w *proofWorld) importAt(h *clusterFork, at time.Time, values ...int64) {
	h.apply(w.t, storage.Entry{Kind: storage.KindMarked, Marked: []storage.Marked{{Deltas: valuesAt(at, values...)}}})
}

func (w *proofWorld) wait(h *clusterFork, d time.Duration) {
	h.clockMs += d.Milliseconds()
	h.apply(w.t, storage.Entry{Kind: storage.KindAcceptClock})
}

var allOfM = storage.Deletion{Metric: "m", Span: window.Span{From: window.MinTime, To: window.MaxTime}}

func (w *proofWorld) delete(h *clusterFork) {
	h.apply(w.t, storage.Entry{Kind: storage.KindDelete, Deletion: &allOfM})
}

// deleteAndErase deletes m, and erases its name and that of its node.
func (w *proofWorld) deleteAndErase(h *clusterFork) {
	w.delete(h)
	h.apply(w.t, storage.Entry{Kind: storage.KindFormat, Format: storage.ClusterFormat10})
	h.apply(w.t, storage.Entry{Kind: storage.KindErase, WriterTerm: 1, Erased: erasure.Names{Metrics: []uint32{0}, Nodes: []uint32{0}}})
}

func (w *proofWorld) quarantine(h *clusterFork, release bool) {
	h.apply(w.t, storage.Entry{Kind: storage.KindQuarantine, Quarantine: &storage.Quarantine{Deletion: allOfM, Release: release}})
}

// setToken sets a token whose secrets have hashes that begin with the given bytes.
func (w *proofWorld) setToken(h *clusterFork, name string, secrets ...byte) {
	token := &storage.Token{Name: name, Role: "admin", CreatedMs: proofStart.UnixMilli() - 1}
	for _, b := range secrets {
		token.Secrets = append(token.Secrets, storage.Secret{Hash: [32]byte{b}})
	}
	h.apply(w.t, storage.Entry{Kind: storage.KindToken, Token: token})
}

// truncate removes all entries so far from the stopped member's log.
func (w *proofWorld) truncate() {
	w.wait(&w.old, 0)
	w.old.sync(w.t)
	if err := errors.Join(w.old.db.Flush(w.t.Context()), w.old.logs.DeleteRange(1, w.old.index-1)); err != nil {
		w.t.Fatal(err)
	}
}

// remains compares a directory with the cluster, and describes the data that only the directory has.
func (w *salvageWorld) remains(c Cluster) string {
	t := w.t
	t.Helper()
	s, err := Open(t.Context(), w.dir, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for err = errSalvageKilled; errors.Is(err, errSalvageKilled); {
		err = s.Compare(t.Context(), c)
	}
	if err := errors.Join(err, w.now.db.Flush(t.Context())); err != nil {
		t.Fatal(err)
	}

	stream, _, _, err := w.now.db.OpenStream(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	content, err := io.ReadAll(stream)
	temp := testenv.MemoryDir(t)
	backup := filepath.Join(temp, "backup.db")
	if err := errors.Join(err, stream.Close(), os.WriteFile(backup, content, 0o600)); err != nil {
		t.Fatal(err)
	}
	p, err := s.Prove(t.Context(), backup, temp, nil)
	if err != nil {
		t.Fatal(err)
	}

	var found []string
	note := func(name string, n uint64) {
		if n > 0 {
			found = append(found, fmt.Sprint(name, " ", n))
		}
	}
	note("missing", uint64(s.Missing))
	note("merged", s.Merged)
	for _, v := range p.Lacking {
		note("lacking", v.Values)
	}
	for _, v := range p.Unproven {
		note("unproven", v.Values)
	}
	names := map[storage.Kind]string{storage.KindDelete: "delete", storage.KindQuarantine: "ruling", storage.KindRetention: "retention", storage.KindToken: "token"}
	for _, e := range p.Commands {
		found = append(found, names[e.Kind])
	}
	if p.LostAllTokens {
		found = append(found, "open")
	}
	return strings.Join(found, ", ")
}

// Each case changes the two forks of a proofWorld, and names the data that a salvage must leave behind.
func TestProve_FindsWhatRemains(t *testing.T) {
	t.Parallel()
	f := func(name, want string, change func(w *proofWorld)) {
		t.Helper()
		w := newProofWorld(t)
		change(w)
		w.old.sync(t)
		if err := errors.Join(w.old.db.Kill(), w.old.logs.Close()); err != nil {
			t.Fatal(err)
		}
		w.old.db = nil

		w.salvage()
		if got := w.remains(w); got != want {
			t.Errorf("%s: %q remains, want %q", name, got, want)
		}
	}

	f("equal", "", func(w *proofWorld) { w.truncate() })
	f("the log has the lost batch", "", func(w *proofWorld) { w.truncate(); w.add(&w.old, 4); w.add(&w.now, 5) })
	f("the directory is behind", "", func(w *proofWorld) { w.truncate(); w.add(&w.now, 2, 1e9) })
	f("an import in the log", "lacking 2", func(w *proofWorld) { w.importAt(&w.old, proofStart, 4, 5) })
	f("a truncated import", "lacking 2", func(w *proofWorld) { w.importAt(&w.old, proofStart.Add(-day), 4, 5); w.truncate() })
	f("an import under more values", "lacking 1", func(w *proofWorld) { w.importAt(&w.old, proofStart, 2); w.add(&w.now, 1, 3, 3) })
	f("an import that was repeated", "", func(w *proofWorld) {
		w.both(func(h *clusterFork) { w.importAt(h, proofStart, 4) })
		w.truncate()
	})

	f("a batch under equal values", "merged 1", func(w *proofWorld) { w.add(&w.old, 2); w.truncate(); w.add(&w.now, 2) })
	f("a reused slot", "merged 1", func(w *proofWorld) { w.request(&w.old, 1, 2); w.truncate(); w.request(&w.now, 2, 2) })
	f("a reused slot in the log", "", func(w *proofWorld) { w.truncate(); w.request(&w.old, 1, 2); w.request(&w.now, 2, 2) })
	reuseExpiredSlots := func(w *proofWorld, h *clusterFork) {
		for id := range uint64(200) {
			w.wait(h, time.Minute)
			w.request(h, 100+id, 2)
		}
	}
	f("a reused slot has expired", "unproven 4", func(w *proofWorld) { w.request(&w.old, 1, 2); reuseExpiredSlots(w, &w.now) })

	f("a week later", "", func(w *proofWorld) { w.wait(&w.now, 9*day) })
	f("lost a week ago", "lacking 1", func(w *proofWorld) { w.add(&w.old, 4); w.wait(&w.now, 9*day) })
	f("covered up a week ago", "unproven 4", func(w *proofWorld) {
		w.add(&w.old, 2)
		w.truncate()
		w.add(&w.now, 2, 2)
		w.wait(&w.now, 9*day)
	})
	f("covered up, and forgotten by both", "unproven 4", func(w *proofWorld) {
		w.add(&w.old, 2)
		w.add(&w.now, 2, 2)
		w.both(func(h *clusterFork) { w.wait(h, 9*day) })
		w.truncate()
	})
	f("only the directory has rolled up", "", func(w *proofWorld) {
		w.both(func(h *clusterFork) {
			w.importAt(h, proofStart.Add(-20*time.Second), 4)
			w.importAt(h, proofStart.Add(-10*time.Second), 5)
		})
		w.wait(&w.old, day)
	})
	f("only fleet rows are left", "", func(w *proofWorld) { w.wait(&w.now, 800*day) })
	f("lost from the fleet rows", "lacking 1", func(w *proofWorld) { w.add(&w.old, 4); w.wait(&w.now, 800*day) })

	shorten := func(w *proofWorld, h *clusterFork) {
		tiers := window.StandardTiers()
		for i := range tiers {
			tiers[i].KeepNode, tiers[i].KeepFleet = int64(2*window.Day), int64(2*window.Day)
		}
		h.apply(t, storage.Entry{Kind: storage.KindRetention, Tiers: tiers})
	}
	f("expired under both retentions", "", func(w *proofWorld) {
		w.both(func(h *clusterFork) { shorten(w, h) })
		w.wait(&w.now, 5*day)
	})
	f("expired only in the cluster", "lacking 3, retention", func(w *proofWorld) { shorten(w, &w.now); w.wait(&w.now, 5*day) })
	f("expired under a wrong clock", "lacking 3", func(w *proofWorld) {
		w.both(func(h *clusterFork) {
			tiers := window.StandardTiers()
			tiers[3].KeepFleet, tiers[4].KeepFleet = int64(3*365*window.Day), int64(100*365*window.Day)
			h.apply(t, storage.Entry{Kind: storage.KindRetention, Tiers: tiers})
		})
		w.wait(&w.now, 200*365*day)
	})

	f("deleted in both", "", func(w *proofWorld) { w.both(w.delete); w.add(&w.now, 7) })
	f("deleted in the cluster", "lacking 3", func(w *proofWorld) { w.delete(&w.now) })
	f("a lost delete", "delete", func(w *proofWorld) { w.delete(&w.old); w.truncate() })
	f("a lost delete before a salvaged batch", "delete", func(w *proofWorld) { w.delete(&w.old); w.add(&w.old, 4) })
	f("erased in the cluster", "", func(w *proofWorld) { w.delete(&w.old); w.deleteAndErase(&w.now); w.add(&w.now, 7) })
	f("erased in the directory", "", func(w *proofWorld) { w.deleteAndErase(&w.old); w.delete(&w.now); w.add(&w.now, 7) })
	f("a lost delete of an erased name", "delete", func(w *proofWorld) { w.deleteAndErase(&w.old); w.truncate() })
	f("a repeated delete", "", func(w *proofWorld) { w.delete(&w.old); w.wait(&w.now, time.Hour); w.delete(&w.now) })

	f("quarantined in the cluster", "", func(w *proofWorld) { w.quarantine(&w.now, false) })
	f("a lost quarantine", "ruling", func(w *proofWorld) { w.quarantine(&w.old, false); w.truncate() })
	f("a repeated quarantine", "", func(w *proofWorld) { w.both(func(h *clusterFork) { w.quarantine(h, false) }) })
	f("lost quarantined values", "lacking 1", func(w *proofWorld) {
		w.both(func(h *clusterFork) { w.quarantine(h, false) })
		w.importAt(&w.old, proofStart, 4)
	})
	f("a lost release", "ruling", func(w *proofWorld) {
		w.both(func(h *clusterFork) { w.quarantine(h, false) })
		w.quarantine(&w.old, true)
	})
	f("a lost delete that has ended a quarantine", "delete, ruling", func(w *proofWorld) {
		w.both(func(h *clusterFork) {
			h.apply(w.t, storage.Entry{Kind: storage.KindFormat, Format: storage.ClusterFormat11})
			w.quarantine(h, false)
		})
		w.delete(&w.old)
	})
	f("a lost end of a quarantine, beside another that its release would open", "ruling, ruling", func(w *proofWorld) {
		ofNode := storage.Quarantine{Deletion: storage.Deletion{Metric: "v{*}", Nodes: []string{"a"}, Span: allOfM.Span}}
		ofLabel := storage.Quarantine{Deletion: storage.Deletion{Metric: `v{env="dev",*}`, Span: allOfM.Span}}
		w.both(func(h *clusterFork) {
			h.apply(w.t, storage.Entry{Kind: storage.KindFormat, Format: storage.ClusterFormat11})
			h.apply(w.t, storage.Entry{Kind: storage.KindQuarantine, Quarantine: &ofNode})
			h.apply(w.t, storage.Entry{Kind: storage.KindQuarantine, Quarantine: &ofLabel})
		})
		w.old.apply(w.t, storage.Entry{Kind: storage.KindDelete, Deletion: &ofLabel.Deletion})
	})

	secure := func(w *proofWorld) {
		w.both(func(h *clusterFork) { w.setToken(h, "admin", 1); w.setToken(h, "ci", 2) })
	}
	f("a lost first token", "open", func(w *proofWorld) { w.setToken(&w.old, "admin", 1) })
	f("a lost revocation", "token", func(w *proofWorld) { secure(w); w.setToken(&w.old, "ci"); w.truncate() })
	f("a lost rotation", "token", func(w *proofWorld) { secure(w); w.setToken(&w.old, "ci", 2, 3) })
	f("a repeated rotation", "", func(w *proofWorld) { secure(w); w.setToken(&w.old, "ci", 2, 3); w.setToken(&w.now, "ci", 2, 4) })
	f("later changes of tokens", "", func(w *proofWorld) { secure(w); w.setToken(&w.now, "ci"); w.setToken(&w.now, "admin", 1, 3) })
}
