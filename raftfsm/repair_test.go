package raftfsm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// soleNodeTable holds the rows that a repairTest writes. They have a single node, and so no node rows.
const soleNodeTable = "fleet/10s/recent"

// flipLastRecord flips a bit in a table of an open state file, behind the back of storage.
func flipLastRecord(db *storage.DB, table string) error {
	bolt := (*bbolt.DB)(reflect.ValueOf(db).Elem().FieldByName("file").Elem().FieldByName("DB").UnsafePointer())
	return bolt.Update(func(tx *bbolt.Tx) error {
		t := tx.Bucket([]byte(table))
		if t == nil {
			return fmt.Errorf("no table %s", table)
		}
		cursor := t.Cursor()
		key, value := cursor.Last()
		if strings.Contains(table, "/10s") && t.Stats().KeyN > 1 { // it ends with an empty block
			key, value = cursor.Prev()
		}
		if len(value) == 0 {
			return fmt.Errorf("no record in %s", table)
		}
		bad := slices.Clone(value)
		bad[len(bad)/2] ^= 1
		return t.Put(slices.Clone(key), bad)
	})
}

// repairTest is a cluster of three with a truncated log. Each write adds one value of the node "n".
type repairTest struct {
	*testCluster
	written uint64
	// tamper, if set, may change or delay each copy on its way to a damaged member.
	tamper atomic.Pointer[func([]byte) []byte]
}

type tamperingPeers struct {
	memPeers
	r *repairTest
}

func (p tamperingPeers) Backup(ctx context.Context, addr string, w io.Writer) error {
	var b bytes.Buffer
	if err := p.memPeers.Backup(ctx, addr, &b); err != nil {
		return err
	}
	data := b.Bytes()
	if tamper := p.r.tamper.Load(); tamper != nil {
		data = (*tamper)(data)
	}
	_, err := w.Write(data)
	return err
}

func runRepairTest(t *testing.T, test func(*testing.T, *repairTest)) {
	bubble(t, func(t *testing.T) {
		r := new(repairTest)
		r.testCluster = startCluster(t, 3, func(o *Options) { o.TrailingLogs, o.Peers = 2, tamperingPeers{o.Peers.(memPeers), r} })
		r.write(10)
		r.wantHealthy()
		r.truncateLogs(r.members...)
		r.write(3)
		r.wantHealthy()
		test(t, r)
	})
}

func (r *repairTest) setTamper(f func([]byte) []byte) { r.tamper.Store(&f) }

func (r *repairTest) blockRepairs() { r.setTamper(func(b []byte) []byte { return b[:len(b)/2] }) }

func (r *repairTest) write(n uint64) {
	r.t.Helper()
	r.ingestMany(1, r.written+1, r.written+n, "n", 1)
	r.written += n
}

func (r *repairTest) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *repairTest) truncateLogs(members ...*testMember) {
	for _, m := range members {
		r.must(m.running().Snapshot(r.t.Context()))
	}
}

func (r *repairTest) flip(m *testMember, table string) {
	r.t.Helper()
	r.must(m.running().db.Flush(r.t.Context()))
	r.must(flipLastRecord(m.running().db, table))
}

// damageRow lets a reader find a corrupt row.
func (r *repairTest) damageRow(m *testMember) {
	r.t.Helper()
	r.flip(m, soleNodeTable)
	if _, _, err := m.running().db.Hash(r.t.Context()); !errors.As(err, new(*storage.DamagedError)) {
		r.t.Fatalf("Hash = %v, want a DamagedError", err)
	}
}

// damageAndRestart leaves a member with a file that it cannot load.
func (r *repairTest) damageAndRestart(m *testMember, table string) {
	r.flip(m, table)
	m.kill()
	m.start()
}

// wantHealthy waits for exact counts and equal hashes on all running members, without alarms about damage.
func (r *repairTest) wantHealthy() {
	r.t.Helper()
	eventually(r.t, 2*time.Minute, func() string {
		for _, m := range r.members {
			if n := m.running(); n != nil {
				if s := n.Status(); slices.Contains(s.Alarms, alarmDamaged) || !s.Ready {
					return fmt.Sprintf("%s: %s, alarms %v", m.id, s.WaitingFor, s.AlarmDetails)
				}
			}
		}
		return ""
	})
	r.awaitCounts(map[string]uint64{"n": r.written})
}

func (r *repairTest) wantAlarm(m *testMember, text string) {
	r.t.Helper()
	eventually(r.t, time.Minute, func() string {
		if got := fmt.Sprint(m.running().Status().AlarmDetails); !strings.Contains(got, text) {
			return fmt.Sprintf("alarms of %s = %s, want %q", m.id, got, text)
		}
		return ""
	})
}

func (r *repairTest) wantRepairs(m *testMember, want uint64) {
	r.t.Helper()
	synctest.Wait() // the member is healthy before its repair is counted
	if got := m.running().Stats().Repairs; got != want {
		r.t.Errorf("%s has made %d repairs, want %d", m.id, got, want)
	}
}

// damageKinds lists the ways in which a member meets damage.
var damageKinds = map[string]func(*repairTest, *testMember){
	"read": (*repairTest).damageRow,
	"background": func(r *repairTest, m *testMember) {
		r.flip(m, soleNodeTable)
		time.Sleep(time.Minute)
	},
	"flush": func(r *repairTest, m *testMember) {
		r.flip(m, soleNodeTable)
		r.write(1)
		r.must(m.running().CatchUp(r.t.Context(), window.Linearizable))
		if err := m.running().db.Flush(r.t.Context()); !errors.As(err, new(*storage.DamagedError)) {
			r.t.Fatalf("Flush = %v, want a DamagedError", err)
		}
	},
	"catalogue at start": func(r *repairTest, m *testMember) { r.damageAndRestart(m, "catalogue/nodes") },
	"meta at start":      func(r *repairTest, m *testMember) { r.damageAndRestart(m, "meta") },
	"truncated at start": func(r *repairTest, m *testMember) {
		m.kill()
		r.must(os.Truncate(datadir.StatePath(m.dir), 20_000))
		m.start()
	},
	"garbage at start": func(r *repairTest, m *testMember) {
		m.kill()
		r.must(os.WriteFile(datadir.StatePath(m.dir), bytes.Repeat([]byte("garbage!"), 1<<14), 0o600))
		m.start()
	},
}

func TestRepair_KeepsTheLogAndTheDamagedFile(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for name, damage := range damageKinds {
		t.Run(name, func(t *testing.T) {
			runRepairTest(t, func(t *testing.T, r *repairTest) {
				r.setTamper(func(b []byte) []byte { time.Sleep(time.Second); return b })
				for _, pick := range []func() *testMember{func() *testMember { return r.followers()[0] }, r.leader} {
					m := pick()
					first := m.running().logStore.CachedFirstIndex()
					damage(r, m)
					for range 10 { // some of these writes are later than the copy
						r.write(1)
						time.Sleep(200 * time.Millisecond)
					}
					r.wantHealthy()
					r.wantRepairs(m, 1)
					if got, _, err := raftlog.Bounds(m.running().logStore); err != nil || got != first {
						t.Errorf("the log begins at %d, %v; want %d", got, err, first)
					}
					if _, err := storage.VerifyFile(datadir.StatePath(m.dir) + ".damaged"); err == nil || errors.Is(err, os.ErrNotExist) {
						t.Errorf("VerifyFile of the kept file = %v, want its damage", err)
					}
					m.kill()
					m.start()
					r.wantHealthy()
					r.wantRepairs(m, 0)
				}
			})
		})
	}
}

func TestRepair_WaitingMemberVotesButNeitherLeadsNorServes(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for name, damage := range damageKinds {
		t.Run(name, func(t *testing.T) {
			runRepairTest(t, func(t *testing.T, r *repairTest) {
				r.blockRepairs()
				bad := r.leader()
				damage(r, bad)
				r.wantAlarm(bad, "not repaired: copy from")
				bad.kill()
				if s := bad.start().Status(); !slices.Contains(s.Alarms, alarmDamaged) {
					t.Errorf("alarms after a restart = %v, want %s", s.Alarms, alarmDamaged)
				}
				r.leader().kill() // the next election and all writes need the damaged member
				r.write(5)
				time.Sleep(5 * time.Second)
				n := bad.running()
				if err := n.CatchUp(t.Context(), window.Stale); !errors.Is(err, ErrTooStale) || n.IsLeader() || n.Status().Ready {
					t.Errorf("CatchUp = %v, leads %v, ready %v; want ErrTooStale and neither", err, n.IsLeader(), n.Status().Ready)
				}
				r.wantAlarm(r.leader(), bad.id+" at "+bad.addr+" has a damaged state file")
				r.tamper.Store(nil)
				r.wantHealthy()
			})
		})
	}
}

// Only the two damaged members have the last entries, so one of them must lead before the third can help.
func TestRepair_TwoUnreadableFilesAndALaggingSource(t *testing.T) {
	runRepairTest(t, func(_ *testing.T, r *repairTest) {
		r.members[2].stop()
		r.write(5)
		for _, m := range r.members[:2] {
			r.flip(m, "meta")
		}
		r.members[0].kill()
		r.members[1].kill()
		r.members[0].start()
		r.wantAlarm(r.members[0], "no healthy member")
		if err := r.members[0].running().CatchUp(r.t.Context(), window.Stale); !errors.Is(err, ErrTooStale) {
			r.t.Errorf("stale read of an unloaded state = %v, want ErrTooStale", err)
		}
		r.startAll()
		r.wantHealthy()
	})
}

func TestRepair_NothingIsReplacedWithoutAHealthySource(t *testing.T) {
	testenv.Long(t)
	runRepairTest(t, func(t *testing.T, r *repairTest) {
		for _, m := range r.members {
			r.flip(m, "nodes/10s") // a flush reads this table, and a listing does not
		}
		time.Sleep(2 * time.Minute)
		term := r.leader().running().Status().Term
		r.write(1)
		time.Sleep(time.Minute)
		for _, m := range r.members {
			r.wantAlarm(m, "no healthy member")
			r.wantRepairs(m, 0)
			list, _, err := m.running().Metrics(t.Context(), window.Linearizable)
			if s := m.running().Status(); err != nil || list[0].Count != r.written || !s.Ready || s.Term != term {
				t.Errorf("Metrics = %v, %v; ready %v in term %d; want %d values, ready in term %d", list, err, s.Ready, s.Term, r.written, term)
			}
		}
	})
}

// If all members have halted, nothing is acknowledged any more. Their leader must still check tokens, so that an operator can act.
func TestRepair_HaltedLeaderIsNotStale(t *testing.T) {
	runRepairTest(t, func(t *testing.T, r *repairTest) {
		for _, m := range r.members {
			r.flip(m, "catalogue/nodes")
		}
		r.killAll()
		for _, m := range r.members {
			m.start()
		}
		time.Sleep(4 * tickInterval)

		i := slices.IndexFunc(r.members, func(m *testMember) bool { return m.running().IsLeader() })
		if i < 0 {
			t.Fatal("no member leads")
		}
		n := r.members[i].running()
		if err := n.CheckAge(tickInterval); err != nil || !n.db.Health().Halted {
			t.Errorf("CheckAge = %v on a leader with the health %+v, want nil on a halted one", err, n.db.Health())
		}
		if stop := n.Status().WriteStop; stop != alarmHalted {
			t.Errorf("WriteStop = %q, want %s", stop, alarmHalted)
		}
	})
}

func TestRepair_WaitsForDiskSpace(t *testing.T) {
	runRepairTest(t, func(_ *testing.T, r *repairTest) {
		var free atomic.Int64
		free.Store(2000)
		bad := r.followers()[0]
		bad.stop()
		bad.start(func(o *Options) { o.MinFreeDisk, o.freeDiskBytes = 1000, func(string) int64 { return free.Load() } })
		r.damageRow(bad)
		r.wantAlarm(r.leader(), "no room for a second state file")
		r.wantRepairs(bad, 0)
		free.Store(1 << 30)
		r.wantHealthy()
	})
}

func TestRepair_RepeatedDamageEndsInAnAlarm(t *testing.T) {
	runRepairTest(t, func(_ *testing.T, r *repairTest) {
		bad := r.followers()[0]
		for range maxRepairs {
			r.damageAndRestart(bad, soleNodeTable)
			time.Sleep(time.Second)
			r.wantHealthy()
		}
		r.damageRow(bad)
		r.wantAlarm(r.leader(), "returned after 3 repairs")
		for _, m := range r.members {
			m.kill()
		}
		time.Sleep(2 * repairWindow)
		r.startAll()
		r.wantAlarm(bad, "returned after 3 repairs")
		r.wantAlarm(bad, "dmt salvage")
		r.wantRepairs(bad, 0)
	})
}

func TestRepair_RejectsAnUnsuitableCopy(t *testing.T) {
	runRepairTest(t, func(t *testing.T, r *repairTest) {
		backup := func(m *testMember) []byte {
			data, err := readBackup(t.Context(), m.running())
			r.must(err)
			return data
		}
		old := backup(r.leader())
		other := startInmemCluster(t, 1, nil)
		other.ingestMany(1, 1, 40, "n", 1)
		foreign := backup(other.leader())
		r.write(1)
		r.wantHealthy()
		r.blockRepairs()
		bad := r.followers()[0]
		r.damageRow(bad)
		for text, data := range map[string][]byte{"but the local state at": old, other.leader().running().ClusterID(): foreign} {
			r.setTamper(func([]byte) []byte { return data })
			r.wantAlarm(bad, text)
		}
		r.wantRepairs(bad, 0)
	})
}

func TestRepair_KeepsBatchesThatTheOthersLack(t *testing.T) {
	runRepairTest(t, func(t *testing.T, r *repairTest) {
		bad := r.followers()[0]
		db := bad.running().db
		index, term := db.Applied()
		extra := []storage.Batch{testBatch(t, 9, 1, "n", 7)}
		_, err := db.Apply(&storage.Entry{Index: index + 1, Term: term, ClockMs: db.ClockMs(), Kind: storage.KindBatches, Batches: extra})
		r.must(err)
		r.write(2)
		if v := r.runVerify(); v.Verdict != VerdictDiffer {
			t.Fatalf("verdict %s, want differ", v.Verdict)
		}
		time.Sleep(2 * healthCheckInterval)
		other := r.followers()[1]
		r.damageAndRestart(other, "catalogue/nodes")
		r.ready()
		server, _ := other.running().storedServer(bad.running().localID)
		if _, ok := other.running().repairer.probe(server, 0); ok {
			t.Errorf("after a restart, the differing member %s is accepted as a source", bad.id)
		}
		r.damageAndRestart(bad, "catalogue/nodes")
		r.wantAlarm(bad, "values that the other members lack")
		r.must(bad.running().memberFile.SetDiffering(nil)) // as if there had been no verification
		bad.kill()
		bad.start()
		r.wantAlarm(bad, "lacks writes")
		r.wantRepairs(bad, 0)
	})
}

// onMessage returns a logger that calls a function for the lines that contain a text.
func onMessage(text string, f func()) *slog.Logger {
	return slog.New(slog.NewTextHandler(writerFunc(func(line []byte) (int, error) {
		if bytes.Contains(line, []byte(text)) {
			f()
		}
		return len(line), nil
	}), nil))
}

// The directory is copied at each stage, as kill -9 would leave it.
func TestRepair_CrashAtEachStage(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, stage := range []string{"repair begins", "received a copy", "verified the copy", "state replaced", "file repaired"} {
		t.Run(stage, func(t *testing.T) {
			runRepairTest(t, func(t *testing.T, r *repairTest) {
				bad, image, copied := r.followers()[0], r.newDir(), make(chan error, 1)
				bad.stop()
				bad.start(func(o *Options) { o.Logger = onMessage(stage, func() { copied <- os.CopyFS(image, os.DirFS(o.Dir)) }) })
				time.Sleep(2 * time.Second)
				r.damageRow(bad)
				r.must(<-copied)
				bad.kill()
				// The process may also die between the rename and the removal of the alarm.
				r.must(os.WriteFile(datadir.StatePath(image)+".alarm", nil, 0o600))
				r.write(2)
				bad.dir = image
				bad.start()
				r.wantHealthy()
				if _, err := storage.VerifyFile(datadir.StatePath(image) + ".damaged"); !errors.As(err, new(*storage.DamagedError)) {
					t.Errorf("VerifyFile of the kept file = %v, want its damage", err)
				}
			})
		})
	}
}

func TestRepair_SnapshotHealsAnUnreadableMember(t *testing.T) {
	runRepairTest(t, func(_ *testing.T, r *repairTest) {
		r.blockRepairs()
		bad := r.followers()[0]
		r.flip(bad, "meta")
		bad.kill()
		r.write(10)
		r.truncateLogs(r.leader(), r.followers()[0])
		bad.start()
		r.wantHealthy()
		r.wantRepairs(bad, 0)

		r.tamper.Store(nil)
		r.damageAndRestart(bad, "meta") // the log now begins after the snapshot
		r.write(1)
		r.wantHealthy()
	})
}

func TestRepair_EitherMetaPageMayBeLostAfterATruncation(t *testing.T) {
	runRepairTest(t, func(_ *testing.T, r *repairTest) {
		m := r.followers()[0]
		r.write(10)
		r.wantHealthy()
		r.truncateLogs(m)
		m.kill()
		path := datadir.StatePath(m.dir)
		sound, err := os.ReadFile(path)
		r.must(err)
		for _, offset := range []int{40, 16<<10 + 40} {
			flipped := slices.Clone(sound)
			flipped[offset] ^= 1
			r.must(os.WriteFile(path, flipped, 0o600))
			m.start()
			r.wantHealthy()
			m.kill()
		}
	})
}

func TestRepair_BackpressureIgnoresASuspendedStateMachine(t *testing.T) {
	runRepairTest(t, func(t *testing.T, r *repairTest) {
		r.blockRepairs()
		bad := r.followers()[0]
		r.damageAndRestart(bad, "meta")
		ctx, cancel := context.WithTimeout(t.Context(), 3*tickInterval)
		defer cancel()
		r.must(transportAdapter{bad.running()}.WaitApplied(ctx, r.leader().running().raft.LastIndex()+1))
	})
}

func TestRepair_DamagedLeaderDoesNotBlockAJoin(t *testing.T) {
	runRepairTest(t, func(_ *testing.T, r *repairTest) {
		r.flip(r.leader(), soleNodeTable)
		r.add("d").start(func(o *Options) { o.BootstrapExpect = 0 })
		r.ready()
		r.wantHealthy()
	})
}

func TestRepair_LoneMemberServesUntilAWriteMeetsTheDamage(t *testing.T) {
	bubble(t, func(t *testing.T) {
		fatal := make(chan error, 1)
		r := &repairTest{testCluster: startInmemCluster(t, 1, func(o *Options) { o.OnFatal = func(err error) { fatal <- err } })}
		m := r.members[0]
		r.write(1)
		r.damageRow(m)
		r.wantAlarm(m, "no healthy member")
		r.write(1)
		r.must(m.running().CatchUp(t.Context(), window.Linearizable))
		if err := m.running().db.Flush(t.Context()); err == nil || !strings.Contains((<-fatal).Error(), "dmt restore") {
			t.Errorf("Flush = %v, want a fatal error that advises a restore", err)
		}
		r.must(flipLastRecord(m.running().db, "meta"))
		m.kill()
		if _, err := Open(m.options()); !errors.As(err, new(*storage.DamagedError)) {
			t.Errorf("Open = %v, want a DamagedError", err)
		}
	})
}
