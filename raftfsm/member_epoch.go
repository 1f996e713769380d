package raftfsm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// A restore or recovery starts a new epoch on one member. If the other members keep their directories,
// they form a second cluster with the same ID. Only one of the two may accept values:
//
//  1. A member that finds a later epoch at a member's address records it, and rejects values.
//  2. Members copy each other's records, so one witness is enough.
//  3. Removing the member at that address marks the epoch as undone. The old members resume.
//  4. The members of an undone epoch copy that record too, and reject values from then on.
//
// Records come only from replies to this member's own Hello requests. A request from another server
// can only prompt such a Hello.

const (
	alarmSplitCluster = "split_cluster"

	// maxSightingAge is how long a member of another epoch counts as running after its last Hello. With
	// a smaller value, a few lost messages clear the alarm. With a larger one, it outlasts its cause.
	maxSightingAge = 5 * healthCheckInterval

	// maxSightings bounds the addresses that Hello requests can make this member poll.
	maxSightings = 16
)

// epochTable holds this member's knowledge of other epochs of its cluster.
type epochTable struct {
	memberFile *datadir.MemberFile
	saveMu     sync.Mutex // serialises save; acquired before mu

	mu        sync.Mutex          // guards the fields below
	records   []LaterEpoch        // sorted; a change replaces the slice
	sightings map[string]sighting // running members of other epochs, by address
}

// sighting is the latest Hello of a member of another epoch.
type sighting struct {
	Hello
	at time.Time
}

func newEpochTable(memberFile *datadir.MemberFile) *epochTable {
	records := lists.Map(memberFile.LaterEpochs(), func(e datadir.LaterEpoch) LaterEpoch { return LaterEpoch(e) })
	return &epochTable{memberFile: memberFile, records: records, sightings: make(map[string]sighting)}
}

// list returns the records, which the caller must not change.
func (t *epochTable) list() []LaterEpoch {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.records
}

// add merges records into the table, and reports whether it has changed.
func (t *epochTable) add(records []LaterEpoch) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	before := t.records
	t.records = mergeLaterEpochs(before, records)
	return !slices.Equal(before, t.records)
}

// save writes the records to member.json, unless they are already there.
func (t *epochTable) save() error {
	t.saveMu.Lock()
	defer t.saveMu.Unlock()
	return t.memberFile.SetLaterEpochs(lists.Map(t.list(), func(e LaterEpoch) datadir.LaterEpoch { return datadir.LaterEpoch(e) }))
}

// addSighting notes that the sender of h is running, and reports whether that is news.
func (t *epochTable) addSighting(h Hello) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, known := t.sightings[h.Address]
	if !validAddress(h.Address) || !known && len(t.sightings) >= maxSightings {
		return false
	}
	t.sightings[h.Address] = sighting{h, time.Now()}
	return !known
}

func (t *epochTable) dropSighting(address string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.sightings, address)
}

// recentSightings returns the running members of other epochs, sorted by address, and forgets the others.
func (t *epochTable) recentSightings() []sighting {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.sightings, func(_ string, s sighting) bool { return time.Since(s.at) > maxSightingAge })
	return slices.SortedFunc(maps.Values(t.sightings), func(a, b sighting) int { return cmp.Compare(a.Address, b.Address) })
}

// mergeLaterEpochs returns the sorted union of two lists. A mark is set if any record has it, so
// the order in which members exchange their records does not matter.
func mergeLaterEpochs(a, b []LaterEpoch) []LaterEpoch {
	all := slices.Concat(a, b)
	for i, e := range all {
		all[i].Undone = isUndone(all, e.History)
		all[i].Rejoined = slices.ContainsFunc(all, func(o LaterEpoch) bool { return o.Rejoined && o.History == e.History && o.Member == e.Member })
	}
	slices.SortFunc(all, func(a, b LaterEpoch) int {
		return cmp.Or(cmp.Compare(a.History, b.History), cmp.Compare(a.Member, b.Member), cmp.Compare(a.Address, b.Address))
	})
	return slices.Compact(all)
}

func isUndone(records []LaterEpoch, epoch string) bool {
	return slices.ContainsFunc(records, func(e LaterEpoch) bool { return e.Undone && e.History == epoch })
}

// watchEpochs exchanges Hellos with the servers that may belong to another epoch, or know of one.
// Followers do so too, because health checks inform only the leader.
func (n *Node) watchEpochs() {
	if n.o.Peers == nil {
		return
	}
	for {
		changed := n.stateChanged.wait()
		addrs := slices.Collect(maps.Keys(n.memberIDsByAddress()))
		for _, s := range n.epochs.recentSightings() {
			addrs = append(addrs, s.Address)
		}
		// A restored member knows its former peers only from its join list, and those of version 0.5.0
		// do not call it. A rehearsal is not on that list, and must leave them alone.
		if n.Identity().History != "" && slices.Contains(n.o.Join, n.o.Address) {
			addrs = append(addrs, n.o.Join...)
		}
		n.probeEpochs(addrs)

		n.saveEpochs() // an earlier attempt may have failed
		if n.pause(n.ctx, healthCheckInterval, changed) != nil {
			return
		}
	}
}

// probeEpochs sends a Hello that neither invites a server to join nor makes it compare logs.
func (n *Node) probeEpochs(addrs []string) {
	me := n.newHello()
	me.LeaderAddress = ""
	me.Committed = EntryMark{}
	if me.ClusterID != "" {
		n.sendHellos(addrs, me)
	}
}

// memberIDsByAddress returns the addresses at which a later epoch supersedes this one. A member that was
// removed to undo a restore keeps its address until it rejoins, because it may be restored again.
func (n *Node) memberIDsByAddress() map[string]string {
	servers := n.currentServers()
	ids := make(map[string]string)
	for _, e := range n.epochs.list() {
		if !e.Rejoined && roster.Index(servers, e.Member) < 0 {
			ids[e.Address] = e.Member
		}
	}
	for _, s := range servers {
		ids[string(s.Address)] = roster.MemberID(s.ID)
	}
	return ids
}

// learnEpochs updates the table from the reply to a Hello that this member has sent to address.
func (n *Node) learnEpochs(address string, r Hello) {
	if r.ClusterID != n.ClusterID() || !r.HoldsData {
		n.epochs.dropSighting(address)
		return
	}

	ours := n.Identity().History
	member, isMemberAddress := n.memberIDsByAddress()[address]
	var learned []LaterEpoch
	switch {
	case r.History < ours:
		// An earlier epoch has no say in this one, except that an operator has undone it there.
		n.epochs.addSighting(r)
		if isUndone(r.LaterEpochs, ours) {
			learned = slices.DeleteFunc(slices.Clone(r.LaterEpochs), func(e LaterEpoch) bool { return e.History != ours })
		}
	case !isMemberAddress:
		n.epochs.dropSighting(address)
	case r.History > ours:
		n.epochs.addSighting(r)
		learned = []LaterEpoch{{History: r.History, Member: member, Address: address}}
	default:
		n.epochs.dropSighting(address)
		learned = slices.Concat(r.LaterEpochs, n.markRejoined(r.ID))
	}

	if n.epochs.add(learned) {
		n.log.Warn("learned of a restore or recovery", "from", address, "epochs", n.epochs.list(), "refuses_values", n.checkEpoch() != nil)
		n.saveEpochs()
		n.stateChanged.fire() // makes watchEpochs tell the others
	}
}

// markRejoined returns the changed records of a member that has replied from this member's epoch.
func (n *Node) markRejoined(member string) (changed []LaterEpoch) {
	if roster.Index(n.currentServers(), member) < 0 {
		return nil // it was removed, and runs on its old directory
	}

	for _, e := range n.epochs.list() {
		if e.Undone && e.Member == member {
			e.Rejoined = true
			changed = append(changed, e)
		}
	}
	return changed
}

// saveEpochs only logs a failure, because the records take effect even on a full disk.
func (n *Node) saveEpochs() {
	if err := n.epochs.save(); err != nil {
		n.log.Warn("cannot record a later epoch, will retry", "error", err)
	}
}

// noticeEpochs makes this member poll at once if another member's Hello request suggests news.
func (n *Node) noticeEpochs(h Hello) {
	ours, known := n.Identity().History, n.epochs.list()
	var isNews bool
	switch {
	case h.History < ours && h.HoldsData:
		isNews = n.epochs.addSighting(h) || isUndone(h.LaterEpochs, ours) && !isUndone(known, ours)
	case h.History == ours:
		isNews = slices.ContainsFunc(h.LaterEpochs, func(e LaterEpoch) bool { return !slices.Contains(known, e) && !isUndone(known, e.History) })
	}
	if isNews {
		n.stateChanged.fire()
	}
}

// dropUndoneReplies deletes the replies from other epochs that are known to be undone. A server must
// neither join such an epoch nor stop because of it, although it is later than its own.
func (n *Node) dropUndoneReplies(replies map[string]Hello) {
	ours, known := n.Identity().History, slices.Clone(n.epochs.list())
	for _, r := range replies {
		known = append(known, r.LaterEpochs...)
	}
	maps.DeleteFunc(replies, func(_ string, r Hello) bool { return r.History != ours && isUndone(known, r.History) })
}

// supersedingEpochs returns the records of the later epochs that are not undone.
func (n *Node) supersedingEpochs() []LaterEpoch {
	var list []LaterEpoch
	for _, e := range n.epochs.list() {
		if !e.Undone {
			list = append(list, e)
		}
	}
	return list
}

// wasRestored reports whether a later epoch that is not undone has taken the place of a member.
func (n *Node) wasRestored(server raft.ServerID) bool {
	return slices.ContainsFunc(n.supersedingEpochs(), func(e LaterEpoch) bool { return e.Member == roster.MemberID(server) })
}

// checkEpoch returns ErrSplitCluster if this member's epoch is superseded or undone.
func (n *Node) checkEpoch() error {
	switch {
	case isUndone(n.epochs.list(), n.Identity().History):
		return fmt.Errorf(`%w: the restore or recovery of this member was undone; see "dmt status"`, ErrSplitCluster)
	case len(n.supersedingEpochs()) > 0:
		return fmt.Errorf(`%w: another member was restored or recovered, and has replaced this cluster; see "dmt status"`, ErrSplitCluster)
	}
	return nil
}

// undoEpochsOf marks the later epochs at a removed member's address as undone, and reports whether there
// were any.
func (n *Node) undoEpochsOf(member string) (bool, error) {
	var undone []LaterEpoch
	for _, e := range n.supersedingEpochs() {
		if e.Member == member {
			e.Undone = true
			undone = append(undone, e)
		}
	}
	if !n.epochs.add(undone) {
		return false, nil
	}

	n.log.Warn("restore or recovery undone", "epochs", undone)
	n.stateChanged.fire()
	return true, n.epochs.save()
}

// epochAlarms returns the alarms about other epochs. The members of one side use the same text, so that
// the leader's status shows it once.
func (n *Node) epochAlarms() []Alarm {
	ours, records := n.Identity().History, n.epochs.list()
	if isUndone(records, ours) {
		return []Alarm{{alarmSplitCluster, "the restore or recovery of this cluster was undone, so it rejects values: stop its members, " +
			`run "dmt salvage DIR" against the old members, then delete the directory and start with --join; ` +
			`to keep it after all, run "dmt backup" here and restore that backup`}}
	}

	var alarms []Alarm
	raise := func(format string, args ...any) {
		alarms = append(alarms, Alarm{alarmSplitCluster, fmt.Sprintf(format, args...)})
	}

	// The old side. Its alarm lasts while the restored member is absent.
	for _, e := range n.supersedingEpochs() {
		others := slices.DeleteFunc(n.currentServers(), func(s raft.Server) bool { return n.wasRestored(s.ID) })
		addrs := lists.Map(others, func(s raft.Server) string { return string(s.Address) })
		raise("%s at %s was restored or recovered (%s), so the old members reject values: %s",
			e.Member, e.Address, describeEpoch(e.History), describeWaysOut(e.Member, e.Address, addrs))
	}

	// The restored side, and an undone epoch that has not learned of its end.
	var oldAddrs []string
	restored := LaterEpoch{Member: n.id, Address: n.o.Address}
	for _, s := range n.epochs.recentSightings() {
		switch {
		case s.History < ours:
			oldAddrs = append(oldAddrs, s.Address)
			// The old members may know this address under another ID.
			if i := slices.IndexFunc(s.LaterEpochs, func(e LaterEpoch) bool { return e.History == ours }); i >= 0 {
				restored = s.LaterEpochs[i]
			}
		case isUndone(records, s.History) && !isUndone(s.LaterEpochs, s.History):
			raise(`%s at %s still accepts values, although its restore or recovery was undone: stop it, run "dmt salvage DIR" on it, `+
				"then delete its directory and start it with --join", s.ID, s.Address)
		}
	}
	if len(oldAddrs) > 0 {
		raise("members from before the restore or recovery still run at %s: %s",
			strings.Join(oldAddrs, ", "), describeWaysOut(restored.Member, restored.Address, oldAddrs))
	}
	return alarms
}

// describeWaysOut tells the operator how to end a split. The commands name their addresses, because the
// usual list of addresses reaches both sides.
func describeWaysOut(restoredID, restoredAddress string, oldAddresses []string) string {
	return fmt.Sprintf(`to keep the restore, stop the old members, delete their directories and start them with --join `+
		`(before that, "dmt salvage DIR --addr %s" can resubmit their later values); `+
		`to undo it, run "dmt remove %s --addr %s", and the old members resume`,
		shell.Quote(restoredAddress), shell.Quote(restoredID), shell.Quote(strings.Join(oldAddresses, ",")))
}
