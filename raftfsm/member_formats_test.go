package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A kind that is missing from gatedKinds could be written while old members would stop at it.
func TestGate_HasEveryKindSinceTheFirstRelease(t *testing.T) {
	for kind := range 256 {
		_, err := codec.Decode(rawEntry(byte(kind), make([]byte, 64)))
		known := err == nil || !strings.Contains(err.Error(), "is unknown")
		if _, gated := gatedKinds[byte(kind)]; gated != (known && kind > codec.KindSums && kind != codec.KindFormat && kind != codec.KindInitFormat) {
			t.Errorf("kind %d: known %v, gated %v", kind, known, gated)
		}
	}
}

// firstRelease and secondRelease make a member report the formats of versions 0.1.0 and 0.2.0.
func firstRelease(o *Options) {
	o.reportedFormats, o.Version = map[string]uint32{"state_file": 3}, "0.9"
}

func secondRelease(o *Options) {
	o.reportedFormats = map[string]uint32{"state_file": 3, "coarse": 1, "token": 1, "marked": 1, "requests": 1}
}

func coarseEntry(clockMs int64) []byte {
	return codec.EncodeCoarse(clockMs, []storage.Coarse{{Width: 60, Span: window.Span{From: 0, To: 60}}})
}

// countCoarseEntries returns the number of coarse entries in n's log. The last index cannot show
// whether one was written, because ticks also extend the log.
func countCoarseEntries(t *testing.T, n *Node) (count int) {
	t.Helper()
	for index := uint64(1); index <= n.raft.LastIndex(); index++ {
		var entry raft.Log
		if err := n.logStore.GetLog(index, &entry); err != nil {
			t.Fatalf("read log entry %d: %v", index, err)
		}
		if entry.Type != raft.LogCommand {
			continue
		}
		decoded, err := codec.Decode(entry.Data)
		if err != nil {
			t.Fatalf("decode log entry %d: %v", index, err)
		}
		if decoded.Kind == storage.KindCoarse {
			count++
		}
	}
	return count
}

func TestGate_OldMemberIsNamedAndNothingIsWritten(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newInmemCluster(t, 3, nil)
		old := c.members[0] // this member bootstraps the cluster
		old.start(firstRelease)
		c.members[1].start()
		c.members[2].start()
		c.ready()
		if leader := c.leader(); leader == old {
			if err := leader.running().Transfer(t.Context(), "b"); err != nil {
				t.Fatal(err)
			}
		}
		leader := c.leader().running()
		var format *FormatError
		eventually(t, 10*time.Second, func() string {
			err := leader.commitCommand(t.Context(), codec.KindCoarse, coarseEntry)
			if !errors.As(err, &format) {
				t.Fatalf("an entry that %q does not read: %v, want a FormatError", old.id, err)
			}
			if format.Silent {
				return err.Error() // the leader has not polled the member yet
			}
			return ""
		})
		if n := countCoarseEntries(t, leader); n != 0 {
			t.Errorf("the log has %d coarse entries after their rejection, want 0", n)
		}
		if format.Member != "a" || format.Entry != "coarse" || format.Version != "0.9" {
			t.Errorf("error = %+v, want it to name member a, coarse and 0.9", format)
		}
		st := leader.Status()
		if !slices.ContainsFunc(st.HeldBack, func(h HeldBack) bool { return h.Entry == "coarse" && slices.Equal(h.Members, []string{"a"}) }) {
			t.Errorf("status: held back %v, want coarse by a", st.HeldBack)
		}
		if !slices.Contains(st.Alarms, "old_member") {
			t.Errorf("status: alarms %v, want old_member", st.Alarms)
		}
		if _, err := leader.Quarantine(t.Context(), Quarantine{Delete: Delete{Metric: "m{*}"}}); !errors.As(err, &format) {
			t.Errorf("Quarantine of a selector = %v, want a FormatError", err)
		}
		if leader.SharesRequests() {
			t.Error("requests are counted where an old member does not look for them")
		}
		if err := leader.AcceptClock(t.Context()); err != nil {
			t.Errorf("an entry of the first release: %v", err)
		}

		old.stop()
		old.start()
		eventually(t, 10*time.Second, func() string {
			if err := c.leader().running().commitCommand(t.Context(), codec.KindCoarse, coarseEntry); err != nil {
				return err.Error()
			}
			return ""
		})
		if countCoarseEntries(t, c.leader().running()) == 0 {
			t.Error("after the update: the log has no coarse entry")
		}
		c.wantFormat(storage.LatestClusterFormat())
		if !c.leader().running().SharesRequests() {
			t.Error("after the update: requests with an id are producers of their own still")
		}
		if st := c.leader().running().Status(); len(st.HeldBack) != 0 || slices.Contains(st.Alarms, "old_member") {
			t.Errorf("after the update: held back %v, alarms %v", st.HeldBack, st.Alarms)
		}

		newcomer := c.add("d").start(joins(c.leader()), firstRelease)
		eventually(t, 10*time.Second, func() string {
			if waits := newcomer.Status().WaitingFor; !strings.Contains(waits, `too old for them (version "0.9"): update it first`) {
				return "an old server that would join is " + waits
			}
			return ""
		})
		if n := len(c.leader().running().Status().Members); n != 3 {
			t.Errorf("%d members with an old server that would join, want 3", n)
		}
	})
}

// firstReleasePeers simulates empty servers of version 0.1.0 that wait to join a cluster.
type firstReleasePeers struct{ Peers }

func (firstReleasePeers) Hello(_ context.Context, addr string, _ Hello) (Hello, error) {
	return Hello{UUID: strings.Repeat("0", 32), Address: addr, Empty: true}, nil
}

func TestGate_InvitedOldServerIsRejected(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 1, func(o *Options) { o.Peers = firstReleasePeers{o.Peers} })
		_, err := c.leader().running().HandleJoin(t.Context(), Join{ID: "old", UUID: strings.Repeat("0", 32), Address: "old:1"})
		if !errors.As(err, new(*FormatError)) {
			t.Errorf("a server of the first release joins: %v, want a FormatError", err)
		}
	})
}

// wantFormat lets the running members settle and checks their cluster format.
func (c *testCluster) wantFormat(want storage.ClusterFormat) {
	c.t.Helper()
	c.leader()
	time.Sleep(2 * time.Second)
	for _, m := range c.members {
		if n := m.running(); n != nil && n.Status().ClusterFormat != want {
			c.t.Fatalf("member %s: cluster format %d, want %d", m.id, n.Status().ClusterFormat, want)
		}
	}
}

func (m *testMember) restartAs(release ...func(*Options)) {
	m.stop()
	m.start(release...)
}

func startOldCluster(t *testing.T, release func(*Options)) *testCluster {
	c := newCluster(t, 3, nil)
	for _, m := range c.members {
		m.start(release)
	}
	c.ready()
	return c
}

func (c *testCluster) writeCoarse() error {
	return c.leader().running().commitCommand(c.t.Context(), codec.KindCoarse, coarseEntry)
}

func TestFormat_SurvivesAnOutageWithAMemberDown(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		for _, m := range c.members {
			if !m.running().FormatEnabled(storage.LatestClusterFormat()) {
				t.Errorf("member %s of a new cluster is ready without the latest format", m.id)
			}
			m.kill()
		}
		c.members[0].start()
		c.members[1].start()
		if err := c.writeCoarse(); err != nil {
			t.Errorf("coarse entry: %v", err)
		}
		if held := c.leader().running().Status().HeldBack; len(held) > 0 {
			t.Errorf("held back: %v, want nothing", held)
		}
	})
}

func TestFormat_UpgradeKeepsTheFeaturesOfThePreviousRelease(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startOldCluster(t, secondRelease)
		a, b, last := c.members[0], c.members[1], c.members[2]
		a.restartAs()
		b.restartAs()
		c.wantFormat(0)
		last.stop()
		c.wantFormat(0)
		leader := c.leader().running()
		onlyC := []string{"c"}
		want := []HeldBack{{"cluster_format", onlyC}, {"layered_sketch", onlyC}, {"retention_rule", onlyC}, {"streams", onlyC}}
		if held := leader.Status().HeldBack; !reflect.DeepEqual(held, want) {
			t.Errorf("held back: %v, want %v", held, want)
		}
		if _, err := leader.IngestMarked(t.Context(), []storage.Marked{{Marks: []storage.Mark{{Value: []byte("x")}}}}); err != nil {
			t.Errorf("IngestMarked while the old member is down: %v", err)
		}
		a.restartAs()
		b.restartAs()
		if err := c.writeCoarse(); err != nil {
			t.Errorf("coarse entry when the state already requires the second release: %v", err)
		}
		last.start()
		c.wantFormat(storage.LatestClusterFormat())
	})
}

func TestFormat_IgnoresTheReportOfAMemberThatIsRolledBack(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startOldCluster(t, firstRelease)
		a, b, canary := c.members[0], c.members[1], c.members[2]
		canary.restartAs()
		a.restartAs()
		c.wantFormat(0)
		canary.stop()
		b.restartAs()
		if err := c.leader().running().Transfer(t.Context(), a.id); err != nil {
			t.Fatal(err)
		}
		c.wantFormat(0)
		if err := c.writeCoarse(); !errors.As(err, new(*FormatError)) {
			t.Errorf("coarse entry = %v, want a FormatError", err)
		}
		canary.start(firstRelease)
		c.wantFormat(0)
		if err := c.leader().running().Remove(t.Context(), canary.id); err != nil {
			t.Fatal(err)
		}
		canary.stop()
		c.wantFormat(storage.LatestClusterFormat())
	})
}

func TestFormat_InvitedServerMustSupportIt(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		leader, m := c.leader().running(), c.add("b")
		waits := func(o *Options) { o.Join, o.BootstrapExpect = []string{"nobody:1"}, 0 }
		j := Join{ID: m.id, UUID: m.start(waits, secondRelease).UUID(), Address: m.addr}
		if _, err := leader.HandleJoin(t.Context(), j); !errors.As(err, new(*FormatError)) || len(leader.Members()) != 1 {
			t.Fatalf("HandleJoin of an old server = %v with %d members, want a FormatError and 1", err, len(leader.Members()))
		}
		m.restartAs(waits)
		if _, err := leader.HandleJoin(t.Context(), j); err != nil {
			t.Fatalf("HandleJoin after the upgrade: %v", err)
		}
		c.wantFormat(storage.LatestClusterFormat())
	})
}

func TestFormat_NoCoarseSpanForALeaderThatWouldDropIt(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startOldCluster(t, secondRelease)
		token := &storage.Token{Name: "admin", Role: "admin", Secrets: []storage.Secret{{}}}
		if err := c.leader().running().SetToken(t.Context(), token); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		c.members[2].kill()
		c.members[1].restartAs()
		time.Sleep(5 * time.Second)
		if err := c.members[1].running().CheckCoarsen(); !errors.As(err, new(*FormatError)) {
			t.Errorf("CheckCoarsen with one old and one silent member = %v, want a FormatError", err)
		}
		c.members[0].restartAs()
		time.Sleep(5 * time.Second)
		if err := c.members[1].running().CheckCoarsen(); err != nil {
			t.Errorf("CheckCoarsen with only the silent member left: %v", err)
		}
	})
}

func TestIsExtendedMetric(t *testing.T) {
	f := func(text string, want bool) {
		t.Helper()
		if got := metricNeedsClusterFormat2(text); got != want {
			t.Errorf("isExtendedMetric(%.60q) = %v, want %v", text, got, want)
		}
	}
	withLabels := func(n int) string {
		labels := make([]string, n)
		for i := range labels {
			labels[i] = fmt.Sprintf(`l%d="v"`, i)
		}
		return "m{" + strings.Join(labels, ",") + "}"
	}
	f("", false)
	f(withLabels(16), false)
	f(withLabels(17), true)
	f(withLabels(window.MaxLabels+1), false)
	f(strings.Repeat("m", 1024), false)
	f(strings.Repeat("m", 1025), true)
	f(strings.Repeat("m", window.MaxMetricBytes+1), false)
	f(`m{__res_job="a"}`, true)
	f(`__res_m{job="__res_a"}`, false)
}

func TestFormat_ExtendedMetricWaitsForFormat2(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startOldCluster(t, secondRelease)
		c.members[0].restartAs()
		c.members[1].restartAs()
		c.wantFormat(0)
		if err := c.leader().running().Transfer(t.Context(), c.members[0].id); err != nil {
			t.Fatal(err)
		}
		c.wantFormat(0)
		name := strings.Repeat("m", window.MaxMetricBytes)
		write := func() map[string]error {
			n, all := c.leader().running(), Delete{Metric: window.Metric(name), Span: window.All()}
			b := testBatch(t, 1, 1, "n", 1)
			b.Deltas[0].Metric = name
			errs := make(map[string]error)
			errs["Coarsen"] = n.Coarsen(t.Context(), []storage.Coarse{{Name: name, Width: 60, Span: window.Span{From: 0, To: 60}}})
			_, errs["Ingest"] = n.Ingest(t.Context(), []storage.Batch{b})
			_, errs["Quarantine"] = n.Quarantine(t.Context(), Quarantine{Delete: all})
			_, errs["Delete"] = n.Delete(t.Context(), all)
			return errs
		}
		for call, err := range write() {
			if format, ok := errors.AsType[*FormatError](err); !ok || format.Member != "c" {
				t.Errorf("%s = %v, want a FormatError that names member c", call, err)
			}
		}
		c.members[2].restartAs()
		c.wantFormat(storage.LatestClusterFormat())
		for call, err := range write() {
			if err != nil {
				t.Errorf("%s after the upgrade: %v", call, err)
			}
		}
		c.members[2].restartAs() // the restart reads the longest metric from the member's files
		c.wantFormat(storage.LatestClusterFormat())
	})
}
