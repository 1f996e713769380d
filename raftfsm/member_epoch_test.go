package raftfsm

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/logstore"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/window"
)

// move assigns a new address to a stopped member.
func (m *testMember) move() {
	m.c.t.Helper()
	m.listen(m.c.freeAddr())
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	delete(m.c.byAddr, m.addr)
	m.addr = m.listener.Addr().String()
	m.c.byAddr[m.addr] = m
}

// A recovery or restore discards acknowledged writes. A member from the previous epoch cannot
// rejoin with its old directory, however it is started. It stops with an error that names the next
// step.
func TestEpoch_OldMemberCannotRejoin(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, begin := range []string{"recover", "restore"} {
		for how, comeBack := range map[string]func(c *testCluster, old, alone *testMember){
			"as it was":                     func(_ *testCluster, old, _ *testMember) { old.start() },
			"with --join":                   func(_ *testCluster, old, alone *testMember) { old.start(joins(alone)) },
			"with --join, moved":            func(_ *testCluster, old, alone *testMember) { old.move(); old.start(joins(alone)) },
			"where the survivor was":        func(_ *testCluster, old, alone *testMember) { old.start(joins(alone)) },
			"and an operator joins it here": joinOld,
		} {
			t.Run(begin+", "+how, func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					f := fatalErrors{err: make(map[string]error)}
					c := startCluster(t, 3, f.record)
					c.ingest(testBatch(t, 1, 1, "n", 5))
					c.awaitCounts(map[string]uint64{"n": 5})
					alone := c.followers()[0]
					path, _ := alone.backup(window.Linearizable)
					alone.kill()
					c.ingestMany(1, 2, 26, "lost", 1)
					old := c.followers()[0]
					for _, m := range c.members {
						m.kill()
					}
					if begin == "recover" {
						mustRecover(t, alone.dir, RecoverOptions{})
					} else if _, err := Restore(t.Context(), path, alone.dir, RestoreOptions{ID: alone.id, Force: true}); err != nil {
						t.Fatal(err)
					}
					alone.start(func(o *Options) { o.Join, o.BootstrapExpect = nil, 0 })
					c.ingest(testBatch(t, 5, 1, "after", 1))
					comeBack(c, old, alone)
					if strings.HasPrefix(how, "with") || strings.HasPrefix(how, "where") || strings.HasPrefix(how, "and") || begin == "recover" {
						eventually(t, 20*time.Second, func() string {
							var later *HistoryError
							if err := f.of(old.id); !errors.As(err, &later) || !strings.Contains(err.Error(), keepDirAdvice) {
								return fmt.Sprintf("the old member stops with %v", err)
							}
							return ""
						})
					}
					if st := alone.running().Status(); len(st.Members) != 1 || st.History == "" {
						t.Errorf("history %q, members %+v", st.History, st.Members)
					}
					old.kill()
					c.awaitCounts(map[string]uint64{"n": 5, "after": 1})
					c.regrow(alone, map[string]uint64{"n": 5, "after": 1})
				})
			})
		}
	}
}

func joins(m *testMember) func(*Options) {
	return func(o *Options) { o.Join, o.BootstrapExpect = []string{m.addr}, 0 }
}

// joinOld simulates "dmt join" for a server that has data.
func joinOld(c *testCluster, old, alone *testMember) {
	c.t.Helper()
	old.move()
	n := old.start(joins(alone))
	_, err := alone.running().HandleJoin(c.t.Context(), Join{ID: n.ID(), UUID: n.UUID(), Address: old.addr, ClusterID: n.ClusterID()})
	if holds := new(HoldsDataError); !errors.As(err, &holds) {
		c.t.Errorf("an old member is added by an operator: %v", err)
	}
}

// A copy of a running member's directory is started, with a new address or the member's own. The
// copy stops, and the original continues.
func TestDuplicateMember_CopyStops(t *testing.T) {
	bubble(t, func(t *testing.T) {
		for _, moved := range []bool{true, false} {
			f := fatalErrors{err: make(map[string]error)}
			c := startCluster(t, 3, f.record)
			c.ingest(testBatch(t, 1, 1, "n", 5))
			m := c.followers()[0]
			m.kill()
			copied := m.copyDir()
			m.start()
			c.ready()

			o := m.options()
			o.Dir = copied
			if moved {
				o.Address = "127.0.0.1:1"
			}
			stopped := make(chan error, 1)
			o.OnFatal = func(err error) { stopped <- err }
			twin, err := Open(o)
			if err != nil {
				t.Fatal(err)
			}
			var running *RunningError
			select {
			case err := <-stopped:
				if !errors.As(err, &running) || running.Address != m.addr {
					t.Errorf("moved %v: the copy stops with %v", moved, err)
				}
			case <-time.After(20 * time.Second):
				t.Errorf("moved %v: the copy keeps running", moved)
			}
			twin.Kill()
			c.ingest(testBatch(t, 1, 2, "n", 5))
			c.awaitCounts(map[string]uint64{"n": 10})
			if err := f.of(m.id); err != nil {
				t.Errorf("the member itself stops: %v", err)
			}
		}
	})
}

// Raft bootstraps with two writes. A member that was killed between them completes the bootstrap
// after a restart.
func TestBootstrap_CrashBetweenTwoWrites(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.members[0].start()
		c.members[0].kill()
		l, err := logstore.Open(filepath.Join(c.members[0].dir, "group-0"), raftlog.Options{}, func(err error) { t.Error(err) }, nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(l.SetUint64(raftlog.CurrentTermKey, 1), l.Close()); err != nil {
			t.Fatal(err)
		}
		c.startAll()
		c.ingest(testBatch(t, 1, 1, "n", 5))
		c.awaitCounts(map[string]uint64{"n": 5})
	})
}

// A corrupt page in raft.db causes an error that names the next step.
func TestOpen_DamagedLog(t *testing.T) {
	testenv.Long(t)
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, nil)
		c.ingestMany(1, 1, 20, "n", 5)
		m := c.members[0]
		m.stop()
		whole := m.copyDir()
		path := filepath.Join(m.dir, "group-0", raftlog.FileName)
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		refused := 0
		for page := 2; page*4096 < len(b); page++ {
			for desc, damage := range map[string]func([]byte){
				"kind":  func(p []byte) { p[8], p[9] = 0x77, 0x77 },
				"zeros": func(p []byte) { clear(p) },
				"count": func(p []byte) { p[10], p[11] = 0xff, 0xff },
			} {
				again := filepath.Join(tempDir(t), "again")
				if err := os.CopyFS(again, os.DirFS(whole)); err != nil {
					t.Fatal(err)
				}
				m.rollBack(again)
				f, err := os.OpenFile(path, os.O_RDWR, 0)
				if err != nil {
					t.Fatal(err)
				}
				p := append([]byte{}, b[page*4096:(page+1)*4096]...)
				damage(p)
				if _, err := f.WriteAt(p, int64(page)*4096); err != nil {
					t.Fatal(err)
				}
				f.Close()
				n, err := Open(m.options())
				if err == nil { // the page is unused or not needed
					n.Kill()
					continue
				}
				refused++
				if !strings.Contains(err.Error(), "dmt remove a") {
					t.Errorf("page %d, %s: %v", page, desc, err)
				}
			}
		}
		if refused == 0 {
			t.Error("no page of the log matters")
		}
	})
}

// Raft panics if it cannot store a term. SetUint64 ends the goroutine first, so that the last
// output is the cause and not a stack trace.
func TestLogStore_FailedTermWriteDoesNotPanic(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, nil)
		n := c.members[0].running()
		synctest.Wait() // let the first appends of the term finish
		if err := n.logStore.Abandon(); err != nil {
			t.Fatal(err)
		}
		returned := make(chan bool, 1)
		go func() {
			defer close(returned)
			_ = n.logStore.SetUint64(raftlog.CurrentTermKey, 99) // Raft would panic if this returned an error
			returned <- true
		}()
		if <-returned {
			t.Error("SetUint64 returned although the term was not stored")
		}
		c.members[0].kill()
	})
}

func TestRestore_EpochFollowsTheReplacedOneDespiteTheClock(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, nil)
		m := c.members[0]
		path, _ := m.backup(window.Linearizable)
		const future = "29990101T000000Z-00000000"
		if err := m.running().memberFile.BindToCluster(m.running().ClusterID(), future); err != nil {
			t.Fatal(err)
		}
		m.kill()
		if _, err := Restore(t.Context(), path, m.dir, RestoreOptions{Force: true}); err != nil {
			t.Fatal(err)
		}
		if got := m.start().Identity().History; got <= future {
			t.Errorf("epoch %q, want one after %q", got, future)
		}
	})
}
